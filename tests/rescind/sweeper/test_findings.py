"""What the sweeper's findings advise, when their alert is due, and how it is sent."""

import asyncio
import re
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import pytest
from temporalio.api.history.v1 import HistoryEvent
from temporalio.common import WorkflowIDReusePolicy
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.exceptions import ApplicationError, RetryState, WorkflowAlreadyStartedError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.workflow import ChildWorkflowCancellationType, ParentClosePolicy

from rescind._core.alerts import _dispatch
from rescind._core.alerts._dispatch import SweepAlertInput
from rescind._core.alerts._models import redact_alert
from rescind._core.ledger._errors import LedgerBehind
from rescind._core.protocol._remote_calls import FINISH_REMOTE_ACTIVITY
from rescind._core.reports._waits import Wait
from rescind._core.saga._scheduling import make_activity_error
from rescind._core.sweeper import _delivery, _findings, _incidents
from rescind._core.sweeper._incidents import SweepAlertState
from rescind.reconciliation import Alert, Pace, Question, Severity

SAGA, PIVOT, EMPTY, START = "order/run", "ship#1", SweepAlertState(), datetime(2026, 1, 1, tzinfo=UTC)


def stalled(name: object, what: str = "stalled") -> Question:
    return Question(key=f"stalled/{name}/run", what=what, world="", to_do="fix it")


def sweep(
    state: SweepAlertState, *findings: Question, is_last_page: bool = True
) -> tuple[SweepAlertState, Alert]:
    return state.merge_findings(findings, is_pass_complete=is_last_page).take_due_alert(
        state, "sweeper", Pace()
    )


# Each sweep has its minute, the sagas that it finds stalled, and its alert's number and sagas.
# A sweep whose findings end in "..." has not reached the last page of sagas.
SWEEPS = {
    "nothing is found": [(0, "", None)],
    "reminders follow the pace": [
        (0, "a", "1 a"),
        (14, "a", None),
        (15, "a", "2 a"),
        (74, "a", None),
        (75, "a", "3 a"),
    ],
    "a new finding restarts the reminders": [
        (0, "a", "1 a"),
        (1, "ab", "1 ab"),
        (15, "ab", None),
        (16, "ab", "2 ab"),
    ],
    "one all-clear follows the last finding": [
        (0, "ab", "1 ab"),
        (1, "b", None),
        (2, "", "0"),
        (3, "", None),
    ],
    "a finding returns": [(0, "a", "1 a"), (1, "", "0"), (2, "a", "1 a")],
    "one finding replaces another": [(0, "a", "1 a"), (1, "b", "1 b")],
    "a finding is reported twice": [(0, "aa", "1 a")],
    "a finding is on an earlier page": [(0, "a...", "1 a"), (1, "...", None), (2, "b", "1 ab"), (3, "", "0")],
    "only a whole pass closes a finding": [(0, "ab", "1 ab"), (15, "b...", "2 ab"), (75, "", "3 b")],
}


@pytest.mark.parametrize("sweeps", SWEEPS.values(), ids=SWEEPS)
def test_sweeps_alert_remind_and_clear_one_incident(monkeypatch, sweeps) -> None:
    monkeypatch.setattr(_incidents, "datetime", clock := Mock())
    state, sent = EMPTY, []
    for minute, found, expected in sweeps:
        clock.now.return_value = START + timedelta(minutes=minute)
        state, alert = sweep(state, *map(stalled, found.rstrip(".")), is_last_page="." not in found)
        sagas = alert and "".join(sorted(each.key.split("/")[1] for each in alert.questions))
        assert (alert and f"{alert.number} {sagas}".strip()) == expected
        sent += [alert] if alert else []

    assert state.open or state == EMPTY
    assert len({alert.key for alert in sent}) == len(sent)
    for alert in sent:
        assert (alert.reference, alert.group_key, alert.severity) == (
            "sweeper",
            "sweep/stalled",
            Severity.HIGH,
        )
        assert (alert.incident_key, alert.total) == (sent[0].incident_key, len(alert.questions))


def test_open_finding_has_its_latest_text() -> None:
    state, _ = sweep(EMPTY, stalled("a", "5 attempts"))
    assert state.next_alert.tzinfo is UTC
    assert sweep(state, stalled("a", "9 attempts"))[0].open == [stalled("a", "9 attempts")]


def test_findings_beyond_the_limit_do_not_alert_at_every_sweep() -> None:
    findings = [stalled(number) for number in range(101)]
    state, alert = sweep(EMPTY, *findings, is_last_page=False)
    assert (alert.total, len(alert.questions), len(state.seen)) == (100, 30, 100)
    state, alert = sweep(state, *findings)
    assert alert is None
    assert sweep(state, *findings[1:])[1].number == 1


def test_undelivered_alert_or_all_clear_is_sent_by_the_next_sweep() -> None:
    told, _ = sweep(EMPTY, stalled("a"))
    assert told.mark_undelivered(EMPTY).open == told.open
    assert sweep(told.mark_undelivered(EMPTY), stalled("a"))[1].total == 1
    cleared, _ = sweep(told)
    assert sweep(cleared.mark_undelivered(told))[1].is_all_clear


def wait(**facts) -> Wait:
    call = {
        "kind": "call",
        "state": "backing_off",
        "step": "mail#1",
        "attempts": 7,
        "last_error": "card 4242",
    }
    return Wait(workflow_id="order", **call | facts)


CALL, PAUSED, REMOTE = wait(), wait(state="paused"), wait(activity=FINISH_REMOTE_ACTIVITY.name)
UNDO, HOLD = f"rescind undo {SAGA}", f"rescind hold {SAGA} mail#1 --for 30m"
ADVICE = re.compile(
    r"(?<=`)(?:rescind|temporal) [^`]+|\b(?<!not )(?:cancel|terminate|unpause|reset|revert|wait)\b"
)

# Each finding has its function, the arguments after the saga, its kind, and what it advises.
FINDINGS = {
    "a lost commit": (_findings.lost_seal_finding, [2], "not-committed", ["rescind restored --force"]),
    "an error of the sweeper": (_findings.sweep_error_finding, ["KeyError"], "not-looked-at", [UNDO]),
    "a sealed saga without a workflow": (_findings.sealed_orphan_finding, [], "sealed-and-gone", [UNDO]),
    "a failing task": (_findings.stalled_workflow_finding, [CALL], "stalled", ["revert", "terminate"]),
    "a failing task past the pivot": (
        _findings.stalled_workflow_finding,
        [CALL, PIVOT],
        "stalled",
        ["revert"],
    ),
    "a failing recovery": (_findings.failing_recovery_finding, [CALL], "stalled", ["terminate"]),
    "a failing call": (_findings.stalled_step_finding, [900, CALL], "held-up", ["cancel"]),
    "a failing call past the pivot": (_findings.stalled_step_finding, [900, CALL, PIVOT], "held-up", [HOLD]),
    "a failing pivot": (_findings.stalled_step_finding, [900, wait(step=PIVOT), PIVOT], "held-up", []),
    "a lookup past the pivot": (
        _findings.stalled_step_finding,
        [900, wait(kind="lookup"), PIVOT],
        "held-up",
        [],
    ),
    "no step past the pivot": (_findings.stalled_step_finding, [900, wait(step=None), PIVOT], "held-up", []),
    "a pause": (_findings.stalled_step_finding, [900, PAUSED], "held-up", ["unpause", "terminate"]),
    "a pause past the pivot": (_findings.stalled_step_finding, [900, PAUSED, PIVOT], "held-up", ["unpause"]),
    "a slow undo": (_findings.stalled_undo_finding, [900, CALL], "no-progress", []),
    "a slow undo without a cause": (_findings.stalled_undo_finding, [900, None], "no-progress", []),
    "a running call": (_findings.running_call_finding, [CALL], "held-up", ["wait"]),
    "a cancelled call": (
        _findings.running_call_finding,
        [REMOTE],
        "held-up",
        ["wait", "temporal activity fail", "cancel"],
    ),
    "a saga that cannot commit": (_findings.stopped_saga_finding, [2], "held-up", ["cancel"]),
    "a stop during a call": (_findings.stopped_during_call_finding, [PIVOT, 900], "held-up", ["reset"]),
    "a queue without workers": (_findings.unserved_queue_finding, [CALL], "no-worker", []),
    "an old lock": (_findings.old_lock_finding, [900], "old-lock", ["rescind locks", "cancel"]),
    "an old lock past the pivot": (_findings.old_lock_finding, [900, PIVOT], "old-lock", ["rescind locks"]),
}


@pytest.mark.parametrize(("build", "facts", "kind", "advice"), FINDINGS.values(), ids=FINDINGS)
def test_finding_names_its_saga_its_cause_and_a_safe_action(build, facts, kind, advice) -> None:
    finding = build(SAGA, *facts)
    _, alert = sweep(EMPTY, finding)

    assert (finding.key, ADVICE.findall(finding.to_do)) == (f"{kind}/{SAGA}", advice)
    assert (SAGA in finding.what, PIVOT in finding.text, "None" in alert.text) == (
        True,
        PIVOT in facts,
        False,
    )
    assert alert.questions[0].to_do.startswith(finding.to_do)
    assert alert.questions[0].to_do.endswith(f"rescind show {SAGA}")
    assert ("card 4242" in alert.text) == any(isinstance(fact, Wait) for fact in facts)
    assert "card 4242" not in redact_alert(alert).text


def test_encryption_omits_an_error_of_the_sweeper() -> None:
    state = EMPTY.merge_findings([_findings.sweep_error_finding(SAGA, "card 4242")], is_pass_complete=True)
    _, alert = state.take_due_alert(EMPTY, "the sweeper", Pace())
    assert "card 4242" in alert.text
    assert "card 4242" not in redact_alert(alert).text


def test_finding_about_a_ledger_or_namespace_has_no_saga_to_show() -> None:
    findings = [
        _findings.missing_workflows_finding([SAGA, "other/run"], 9),
        _findings.slow_repair_finding(900),
        _findings.ledger_behind_finding(LedgerBehind("It lacks 3 sweeps")),
        *_findings.unswept_namespace_findings(["a", "b"]),
    ]
    assert {each.key: ADVICE.findall(each.to_do) for each in findings} == {
        "many-gone": [UNDO],
        "ledger-repair": ["rescind restored"],
        "ledger-behind": ["rescind restored"],
        "unattended/a": [],
        "unattended/b": [],
    }
    assert findings[2].what.startswith("It lacks 3 sweeps")
    assert [sweep(EMPTY, each)[1].questions[0] for each in findings] == findings


DECLINES = {
    "an activity": ({}, ["rejected=", "Tool"]),
    "a remote step": ({"activity": "remote.mail"}, ["rejected=", "Nexus"]),
    "a lookup": ({"kind": "lookup"}, []),
    "a call that is no step": ({"step": None}, []),
    "a call that has only waited": ({"attempts": 0}, []),
    "a call without an error": ({"last_error": None}, []),
}


@pytest.mark.parametrize(("facts", "names"), DECLINES.values(), ids=DECLINES)
def test_only_a_failing_step_is_advised_to_declare_its_error(facts, names) -> None:
    finding = _findings.stalled_step_finding(SAGA, 900, wait(**{"last_error": "Declined: no funds"} | facts))
    assert re.findall("rejected=|Tool|Nexus", finding.to_do) == names


def test_manual_work_is_only_the_second_choice() -> None:
    assert _findings.stalled_step_finding(SAGA, 900, CALL, PIVOT).to_do.startswith("fix ")


def test_findings_stay_small_because_each_sweep_carries_them() -> None:
    for build in (_findings.stalled_workflow_finding, _findings.unserved_queue_finding):
        assert 800 < len(build(SAGA, wait(last_error="x" * 5000)).what) < 1000
    for count, rest in ((3, []), (50, ["47"])):
        what = _findings.missing_workflows_finding([SAGA] * count, 60).what
        assert (what.count(SAGA), re.findall(r"(\d+) more", what)) == (3, rest)


def build_input(number: int) -> SweepAlertInput:
    alert = Alert(key="k", number=number, severity="high", reference="sweeper")
    return SweepAlertInput(
        alert=alert, channels=["chat", "pager"], limit=timedelta(hours=1), task_queue="orders"
    )


@pytest.mark.parametrize(
    ("number", "policy"),
    [(1, WorkflowIDReusePolicy.TERMINATE_IF_RUNNING), (0, WorkflowIDReusePolicy.ALLOW_DUPLICATE)],
)
async def test_alert_replaces_a_pending_one_but_an_all_clear_waits(monkeypatch, number, policy) -> None:
    start = AsyncMock(side_effect=[None, WorkflowAlreadyStartedError("rescind-ask", "rescind.Ask")])
    monkeypatch.setattr(_dispatch, "workflow", Mock(start_child_workflow=start))
    params = build_input(number)

    assert [await _incidents.start_sweep_alert(params) for _ in range(2)] == [True, False]

    arguments, options = start.call_args
    assert (arguments, options["id"], options["id_reuse_policy"]) == (
        ("rescind.Ask", params),
        "rescind-ask",
        policy,
    )
    assert options["parent_close_policy"] is ParentClosePolicy.ABANDON
    assert options["cancellation_type"] is ChildWorkflowCancellationType.ABANDON
    assert options["execution_timeout"] > params.limit


async def test_failing_channel_is_reported_and_the_next_still_gets_the_alert(monkeypatch) -> None:
    async def start_activity(spec, request, activity_id, summary, **options) -> None:
        assert (spec.name, request.alert, request.channel in summary) == ("rescind.alert", params.alert, True)
        assert options == {"queue": "orders", "schedule_to_close_timeout": params.limit}
        started.append(activity_id)
        await asyncio.sleep(0)
        assert started == ["alert/chat", "alert/pager"]  # neither waits for the other
        if request.channel == "chat":
            raise make_activity_error(spec.name, "failed", RetryState.TIMEOUT) from ApplicationError("down")

    params, started = build_input(1), []
    monkeypatch.setattr(_delivery, "workflow", Mock())
    monkeypatch.setattr(_delivery, "start_internal_activity", start_activity)
    assert await _delivery.SendSweepAlert().run(params) == ["chat"]


def test_new_finding_comes_first_although_the_alert_was_full() -> None:
    old = [stalled(number) for number in range(40)]
    _, alert = sweep(sweep(EMPTY, *old)[0], stalled("new"), *old)
    assert re.findall(r"rescind show (\w+)", alert.text)[:2] == ["new", "39"]


@pytest.mark.parametrize(
    ("number", "saga", "hours", "minutes"),
    [(1, None, 24, 1), (0, None, 24, 60), (1, SAGA, 24, 60), (1, SAGA, 240, 60), (1, SAGA, 0.001, 1)],
)
def test_intervals_grow_to_an_hour_only_for_a_message_without_reminders(number, saga, hours, minutes) -> None:
    alert = Alert(key="k", number=number, severity="high", reference="r", saga=saga)
    spec = _delivery._choose_activity(SweepAlertInput(alert=alert, channels=[], limit=timedelta(hours=hours)))
    assert spec.retry_policy.maximum_interval == timedelta(minutes=minutes)


def test_message_that_is_retried_for_a_day_is_sent_about_40_times() -> None:
    alert = Alert(key="k", number=0, severity="high", reference="r")
    policy = _delivery._choose_activity(
        SweepAlertInput(alert=alert, channels=[], limit=timedelta(days=1))
    ).retry_policy
    waits = [
        min(policy.initial_interval * policy.backoff_coefficient**n, policy.maximum_interval)
        for n in range(45)
    ]
    assert sum(waits[:37], timedelta()) < timedelta(days=1) < sum(waits, timedelta())


async def test_incidents_are_recalled_from_their_last_readable_alert_unless_it_was_an_all_clear() -> None:
    async def fetch_events(workflow_id):
        number = {"rescind-ask-stalled": 2, "rescind-ask-held-up": 0}[workflow_id]
        alert = Alert(key="k", number=number, severity="high", reference="r", questions=[stalled("a")])
        payloads = await pydantic_data_converter.encode([SweepAlertInput(alert=alert, channels=[], limit=60)])
        started = {"input": {"payloads": payloads}}
        yield HistoryEvent(event_time=START, workflow_execution_started_event_attributes=started)

    async def list_workflows(request, **_):
        assert "STARTS_WITH 'rescind-ask-'" in request.query
        names = (f"rescind-ask-{kind}" for kind in ("unreadable", "stalled", "held-up"))
        return Mock(
            executions=[Mock(execution=Mock(workflow_id=name)) for name in names], next_page_token=b""
        )

    client = Mock(namespace="default", data_converter=pydantic_data_converter)
    client.workflow_service.list_workflow_executions = list_workflows
    client.get_workflow_handle = lambda name: Mock(fetch_history_events=lambda: fetch_events(name))

    due = START + Pace().before_alert(2)
    assert await _incidents.recall_incidents(client, Pace()) == {
        "stalled": SweepAlertState(open=[stalled("a")], alerts=2, next_alert=due)
    }


@pytest.mark.parametrize("error", [TimeoutError(), RPCError("down", RPCStatusCode.UNAVAILABLE, b"")])
async def test_sweep_continues_without_incidents_if_temporal_cannot_list_them(error) -> None:
    client = Mock(namespace="default")
    client.workflow_service.list_workflow_executions = AsyncMock(side_effect=error)
    assert await _incidents.recall_incidents(client, Pace()) == {}
