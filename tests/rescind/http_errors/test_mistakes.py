"""Each kind of HTTP error fails the step that mishandles it, and no correct step."""

import logging
import uuid
from collections import Counter

import pytest
from temporalio.plugin import SimplePlugin
from temporalio.worker import ActivityInboundInterceptor, Interceptor

from rescind.testing import Fault, RunVerdict, check_saga
from tests.rescind.http_errors import provider, steps

SILENT, DIFFERENT = RunVerdict.SILENT, RunVerdict.DIFFERENT


def in_ci(*values):
    return pytest.param(*values, marks=pytest.mark.ci)


def check_with_orders(client, name, orders):
    """Check one step, taking each run's input from a list that can run out."""
    return check_saga(
        steps.RunSteps,
        lambda: (orders.pop(), [name]),
        lambda arguments: provider.list_kinds(arguments[0]),
        activities=steps.ACTIVITIES,
        temporal=client,
        faults=[Fault.HTTP_ERROR],
    )


@pytest.mark.parametrize(
    ("name", "verdict", "requests", "fix"),
    [
        ("status_is_decline", SILENT, ["got a 504"], "raise_for_status"),
        ("timeout_is_decline", SILENT, ["timed out"], "propagate"),
        ("disconnect_is_decline", SILENT, ["lost its connection"], "propagate"),
        ("two_writes", SILENT, ["write 2, POST /invoice, got a 403"], "partial=True"),
        ("undo_ignores_status", SILENT, ["got a 503"], "raise_for_status"),
        ("undo_ignores_outage", SILENT, ["could not connect"], "propagate"),
        ("lookup_ignores_status", SILENT, ["the lookup's GET / got a 503"], "propagate"),
        in_ci("client_retries", DIFFERENT, ["timed out", "lost its connection"], "client's own retries"),
    ],
)
async def test_mistake_fails_only_the_runs_that_show_it(check, name, verdict, requests, fix):
    report = await check(name, *["confirm"] * name.startswith("undo"))
    assert report.points == report.wrong
    assert [(point.fault, point.found) for point in report.wrong] == [(Fault.HTTP_ERROR, verdict)] * len(
        requests
    )
    for point, request in zip(report.wrong, requests, strict=True):
        assert point.step.endswith(name)
        assert request in point.why
        assert fix in point.advice
        assert any("payment" in change.what or "label" in change.what for change in point.left)


@pytest.mark.ci
async def test_write_that_no_run_has_refused_is_not_taken_for_required(checked_client, url):
    orders = [uuid.uuid4().hex for _ in range(7)]  # enough for the first write's runs, but not the second's
    report = await check_with_orders(checked_client, "optional_write_without_keys", orders)
    assert (report.wrong, orders) == ((), [])


async def test_optional_write_does_not_excuse_a_required_one(check):
    report = await check("required_and_optional_write")
    failed = Counter(point.why.partition(",")[0] for point in report.wrong)
    assert failed["write 1"] == 3  # each lost response leaves the invoice unsent
    assert "write 3" not in failed
    assert not [point for point in report.wrong if point.why.startswith("write 2") and "403" not in point.why]


async def test_tool_and_the_last_compensation_get_their_errors(check):
    report = await check("book", faults=[Fault.HTTP_ERROR, Fault.REGRETTED])
    assert [(point.step, point.found) for point in report.wrong] == [
        ("book", SILENT),
        ("undo of book", SILENT),
    ]


@pytest.mark.ci
async def test_duplicate_is_not_also_reported_as_a_wrong_result(check):
    report = await check("client_retries", faults=[Fault.HTTP_ERROR, Fault.REGRETTED])
    assert [point.found for point in report.wrong] == [DIFFERENT, DIFFERENT], str(report)


async def test_undo_after_a_lost_response_shows_a_wrong_result(check):
    report = await check("retry_changes_result", faults=[Fault.HTTP_ERROR, Fault.REGRETTED])
    assert [(point.fault, point.found, point.ended) for point in report.wrong] == [
        (Fault.HTTP_ERROR, SILENT, "COMPLETED")
    ]


@pytest.mark.parametrize(
    ("names", "counts"),
    [
        (["buy_label", "confirm"], "6 passed"),
        (["optional_write"], "6 passed, 1 left out"),
        (["optional_write_without_keys"], None),
        (["token?", "ship"], "8 passed, 1 left out; no HTTP request was seen in: http_ship"),
        in_ci(["undo_is_not_repeated", "confirm"], None),
        in_ci(["catch_all"], "3 passed"),
    ],
    ids=[
        "the manual's SDK",
        "optional write",
        "optional write after a lost response",
        "optional step",
        "half an undo alerts",
        "a listed class is no decline with a 504",
    ],
)
async def test_correct_step_passes_and_adds_no_point(check, names, counts):
    report = await check(*names)
    assert report.points == ()
    (summary,) = str(report).splitlines()
    assert summary.endswith(f"HTTP error: {counts}") if counts else "left out" in summary


@pytest.mark.ci
async def test_ignored_error_fails_although_the_lookup_notices_it(check):
    report = await check("verified_undo_ignores_status", "confirm")
    assert [(point.found, "raise_for_status" in point.advice) for point in report.wrong] == [(SILENT, True)]


@pytest.mark.ci
async def test_leftover_may_ignore_the_error_of_its_compensation(check):
    name = "verified_undo_ignores_status"
    assert (await check(name, "confirm", leftovers=[f"http_{name}"])).wrong == ()


async def test_fake_that_ignores_a_key_is_not_waited_for_in_an_undo(check):
    report = await check("client_retries_with_key", faults=[Fault.HTTP_ERROR, Fault.REGRETTED])
    assert str(report.require()).endswith("4 passed, 3 left out")
    assert "WARN" not in str(report)


class Audit(Interceptor):
    """Writes before and after each activity, and would fail it if a write failed."""

    def __init__(self):
        self.statuses = []

    def send(self):
        self.statuses.append(None)
        position = len(self.statuses) - 1
        self.statuses[position] = steps.api.post("/audit").status_code

    def intercept_activity(self, next):  # noqa: A002  (Temporal's own parameter name)
        send = self.send

        class Inbound(ActivityInboundInterceptor):
            async def execute_activity(self, call):
                send()
                try:
                    return await super().execute_activity(call)
                finally:
                    send()

        return Inbound(next)


async def test_interceptors_state_reader_and_alert_channel_are_left_alone(connect_app):
    audit = Audit()

    class Channel:
        name = "audit"

        async def send(self, alert):
            alerts.append(alert)
            audit.send()

    def read_state(arguments):
        audit.send()
        return provider.list_kinds(arguments[0])

    alerts = []
    client = await connect_app(own_namespace="audited", alerts=[Channel()])
    report = await check_saga(
        steps.RunSteps,
        lambda: (uuid.uuid4().hex, ["one_attempt"]),
        read_state,
        activities=steps.ACTIVITIES,
        temporal=client,
        worker={"interceptors": [audit], "plugins": [SimplePlugin("audit", interceptors=[audit])]},
        faults=[Fault.HTTP_ERROR],
    )
    assert str(report.require()).endswith("3 passed")
    assert alerts
    assert set(audit.statuses) == {200}


async def test_running_out_of_inputs_fails_no_run(checked_client, caplog):
    orders = [uuid.uuid4().hex for _ in range(4)]  # the baseline takes two, and the permanent failure one
    report = await check_with_orders(checked_client, "correct", orders)
    assert str(report.require()).endswith("1 passed, 3 left out")
    # The namespace is shared, so the reconciliation of an earlier check may log its alert here too.
    logged = [record for record in caplog.records if record.name == "rescind.testing.saga._http._plan"]
    assert {(record.levelno, record.exc_info[0]) for record in logged} == {(logging.ERROR, IndexError)}
