"""What a notice's alert says, when it is sent, and which workers send it."""

import logging
from datetime import timedelta
from types import SimpleNamespace

import pytest
from temporalio import exceptions

from rescind._core._timings import TIMINGS
from rescind._core.alerts._models import AlertConfig
from rescind._core.alerts._notices import NotifyWorkflow, build_notice_alert
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind.reconciliation import Pace, Severity
from tests.rescind.alerts.pager import Pager
from tests.rescind.approvals.workflow_run import run
from tests.support.polling import run_until_blocked

__all__ = ["run"]

SAGA, DAY = "order/run", timedelta(days=1)
CONFIG = AlertConfig((Pager("chat"), Pager("pager")), Pace(alert_for=DAY), approval_channels=(Pager("mail"),))
CALLS = Notice(saga=SAGA, untracked_calls=("ship", "label"), cause="it was terminated")
RESULTS = Notice(saga=SAGA, undone_results=(("pay#1", "first/run"), ("pay#2", "second/run")))


def worded(key):
    return Notice(
        saga=SAGA, cause=NoticeText(key=key, what="the cause", world="the state", to_do="the remedy")
    )


async def build(notice, saga=None):
    async def outline(saga_id, *, keys):
        assert (saga_id, keys) == (f"ns/{SAGA}", [])
        return saga

    runtime = SimpleNamespace(ledger=SimpleNamespace(outline=outline), ledger_saga_id="ns/{}".format)
    return await build_notice_alert(runtime, notice, CONFIG)


# Each notice has its severity, its group, and what its alert must name.
NOTICES = {
    "calls without an undo": (
        CALLS,
        Severity.LOW,
        "untracked-calls",
        ["ship", "label", "terminated", "read_only_calls"],
    ),
    "results that were undone": (
        RESULTS,
        Severity.HIGH,
        "undone-results",
        ["pay#1", "first/run", "pay#2", "second/run", f"`rescind undo {SAGA}`"],
    ),
    "a repeat that may be harmless": (
        worded("unreviewed-repeat/pay#again"),
        Severity.LOW,
        "unreviewed-repeat/pay",
        [],
    ),
    "the sender's own words": (
        worded("unguarded-repeat/pay#2"),
        Severity.HIGH,
        "unguarded-repeat/pay",
        ["the cause", "the state", "the remedy"],
    ),
}


@pytest.mark.parametrize(("notice", "severity", "group", "names"), NOTICES.values(), ids=NOTICES)
async def test_notice_is_logged_and_goes_to_every_operators_channel(caplog, notice, severity, group, names):
    built = await build(notice)
    alert, level = built.alert, {Severity.LOW: logging.WARNING, Severity.HIGH: logging.ERROR}[severity]
    assert (built.channels, built.limit) == (["chat", "pager"], DAY)
    assert (alert.saga, alert.number, alert.total, alert.severity, alert.group_key) == (
        SAGA,
        1,
        1,
        severity,
        group,
    )
    assert [name for name in (*names, f"rescind show {SAGA}") if name not in alert.text] == []
    assert [each.levelno for each in caplog.records if each.message == alert.text] == [level]


@pytest.mark.parametrize(("reference", "shown"), [(None, "order"), ("invoice 7", "invoice 7")])
async def test_alert_has_the_business_reference_or_else_the_workflow_id(reference, shown):
    assert (await build(CALLS.model_copy(update={"reference": reference}))).alert.reference == shown


async def test_each_notice_has_one_incident():
    notices = [
        CALLS,
        RESULTS,
        worded("a/pay#1"),
        worded("a/pay#2"),
        CALLS.model_copy(update={"saga": "b/run"}),
    ]
    assert len({(await build(each)).alert.incident_key for each in notices * 2}) == len(notices)


@pytest.mark.parametrize(("kind", "is_settled"), [("unrepeated-undo", False), ("unguarded-repeat", True)])
async def test_only_an_unrepeated_undo_leaves_something_to_resolve(kind, is_settled):
    assert ("Nothing has to be resolved" in (await build(worded(f"{kind}/pay#1"))).alert.text) is is_settled


@pytest.mark.parametrize(
    ("can_grow", "undo_kind", "reported", "is_sent"),
    [
        pytest.param(True, "cancelled", "label mail ship", False, id="the report has a further call"),
        pytest.param(True, "cancelled", "label ship", True, id="it has the same calls"),
        pytest.param(True, "cancelled", "ship", True, id="it has fewer"),
        pytest.param(True, "cancelled", "mail print ship", True, id="it has more, but lacks one"),
        pytest.param(True, None, "label mail ship", True, id="no rollback is recorded"),
        pytest.param(True, None, None, True, id="the ledger lacks the saga"),
        pytest.param(False, "cancelled", "label mail ship", True, id="the notice is complete"),
    ],
)
async def test_notice_is_dropped_only_for_one_that_names_more(can_grow, undo_kind, reported, is_sent):
    saga = reported and SimpleNamespace(undo_kind=undo_kind, untracked_calls=reported.split())
    built = await build(CALLS.model_copy(update={"can_grow": can_grow}), saga)
    assert built.channels == (["chat", "pager"] if is_sent else [])


@pytest.mark.parametrize("is_complete", [True, False])
async def test_notice_waits_for_late_calls_until_it_is_complete(run, is_complete):
    notify = NotifyWorkflow()
    await run.start(notify.run(CALLS))
    assert (run.activities, [each.duration for each in run.timers]) == ({}, [TIMINGS.late_call_wait])
    if is_complete:
        notify.send_now()
        await run_until_blocked()
    else:
        await run.fire_timer()
    assert [(each.type, each.input) for each in run.activities.values()] == [("rescind.build_alert", CALLS)]


@pytest.mark.parametrize("queue", ["orders", None], ids=["they run", "they have gone"])
async def test_applications_workers_send_the_notice_unless_they_have_gone(run, queue):
    task = await run.start(NotifyWorkflow().run(CALLS.model_copy(update={"task_queue": "orders"})))
    await run.fire_timer()
    [building] = run.activities.values()
    assert (building.task_queue, building.schedule_to_start_timeout) == ("orders", TIMINGS.worker_wait)
    if queue is None:
        kind = exceptions.TimeoutType.SCHEDULE_TO_START
        await run.end(*run.activities, exceptions.TimeoutError("", type=kind, last_heartbeat_details=[]))
    await run.end(*run.activities, built := await build(CALLS))
    assert [each.task_queue for each in run.activities.values()] == [queue, queue]
    for channel in ("chat", "pager"):
        assert (await run.end(f"alert/{channel}", None)).alert == built.alert
    assert task.result() == []


async def test_notice_is_retried_for_a_day_by_default():
    assert (await build_notice_alert(None, RESULTS, AlertConfig())).limit == DAY
