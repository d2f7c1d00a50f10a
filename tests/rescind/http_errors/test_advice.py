"""A failing check names the fix first."""

import asyncio
from collections import defaultdict
from datetime import timedelta

import pytest
from temporalio.client import WorkflowExecutionStatus
from temporalio.exceptions import ApplicationError

from rescind import Restoration
from rescind._core.contract._sentences import UNDO_WAIT_PREFIX
from rescind._core.protocol._payloads import EFFECT_REMAINS_FAILURE_TYPE, FailedAttempt
from rescind._core.protocol._states import RecordState
from rescind._core.worker.undo._undo_errors import UNCONFIRMED_UNDO_PREFIX
from rescind.testing import Fault, RunVerdict, SagaNotTried
from rescind.testing.saga import _runner
from rescind.testing.saga._broken_undos import UndoHistory, find_broken_undos
from rescind.testing.saga._faults import FaultInjector
from rescind.testing.saga._patience import Patience
from rescind.testing.saga._workflow_result import WorkflowOutcome


@pytest.fixture
def endless_waits(monkeypatch):
    """Only the check's own stop ends a wait, so a short patience cannot time out a healthy run on a busy machine."""
    limit = Patience.limit

    def extend(patience):
        patience.seconds = patience.seconds and 200
        return limit(patience)

    monkeypatch.setattr(Patience, "limit", extend)


@pytest.mark.parametrize(
    ("names", "fix"),
    [
        (["wrong_url", "confirm"], "404 Not Found"),
        pytest.param(["lookup_finds_refunded", "confirm"], "return None", marks=pytest.mark.ci),
        pytest.param(["get_or_create_with_wrong_url", "confirm"], "404 Not Found", marks=pytest.mark.ci),
        pytest.param(["wrong_url"], "404 Not Found", marks=pytest.mark.ci),
    ],
)
async def test_broken_undo_stops_the_check_and_is_not_blamed_on_the_machine(check, endless_waits, names, fix):
    report = await check(*names, faults=tuple(Fault), patience=timedelta(seconds=0.1))
    assert report.wrong
    assert all(fix in point.advice and point.found is RunVerdict.RUNNING for point in report.wrong), str(
        report
    )
    assert "stopped early" in str(report)
    assert "slow machine" not in str(report)


def test_only_an_undo_that_did_something_during_its_run_counts_as_working():
    failing, idle, late, working = (UndoHistory() for _ in range(4))
    failing.note_failure("undo of pay", ApplicationError("404", FailedAttempt(state=RecordState.UNDOING)), 0)
    idle.note_success("undo of pay", Restoration.nothing("the effect existed before the call"))
    late.close()
    for history in (late, working):
        history.note_success("undo of pay", Restoration.exact())
    assert list(find_broken_undos([failing, idle, late])) == ["undo of pay"]
    assert find_broken_undos([failing, working]) == {}


@pytest.mark.parametrize(
    ("prefix", "broken"),
    [(UNCONFIRMED_UNDO_PREFIX, ["undo of pay"]), (UNDO_WAIT_PREFIX, [])],
    ids=["effect remains", "wait"],
)
def test_undo_that_returned_is_broken_only_if_its_effect_remains(prefix, broken):
    history = UndoHistory()
    history.note_failure("undo of pay", ApplicationError(prefix, type=EFFECT_REMAINS_FAILURE_TYPE), 0)
    assert list(find_broken_undos([history])) == broken


@pytest.mark.ci
async def test_slow_undo_that_succeeds_in_the_end_does_not_stop_the_check(check, endless_waits):
    report = await check("slow_undo", "confirm", faults=[Fault.FAILS], patience=timedelta(seconds=0.1))
    assert len(report.require().points) == 2
    assert "WARN" not in str(report)


@pytest.mark.ci
async def test_undo_that_gives_up_within_the_patience_passes_with_its_error(check):
    report = await check("wrong_url", "confirm", faults=[Fault.FAILS])
    assert report.require().points[-1].found is RunVerdict.TOLD
    assert ["404" in line for line in str(report).splitlines() if line.startswith("WARN")] == [True]


@pytest.mark.parametrize(
    ("name", "fix"), [("undeclared", "undoable("), ("empty_undo", "compensation returned")]
)
async def test_effect_that_outlasts_a_rollback_names_its_cause(check, name, fix):
    report = await check(name, "confirm", faults=[Fault.FAILS])
    assert [(point.found, fix in point.advice) for point in report.wrong] == [(RunVerdict.SILENT, True)]


async def test_workflow_that_ignores_a_failed_step_is_blamed(check):
    report = await check("ship", "correct?", faults=[Fault.FAILS])
    assert [(point.found, "optional=" in point.advice) for point in report.wrong] == [
        (RunVerdict.DIFFERENT, True)
    ], str(report)


async def test_baseline_that_waits_for_approval_names_the_options(check, monkeypatch):
    """Each run times out as soon as it has asked for the approval."""
    asked = defaultdict(asyncio.Event)
    observe = FaultInjector.observe_activity

    def observe_and_tell(run, params):
        observe(run, params)
        if run.awaiting_approval:
            asked[run.scope].set()

    async def time_out_once_asked(handle, _patience):
        await asked[handle.id].wait()
        return WorkflowOutcome(WorkflowExecutionStatus.RUNNING)

    monkeypatch.setattr(FaultInjector, "observe_activity", observe_and_tell)
    monkeypatch.setattr(_runner, "wait_for_outcome", time_out_once_asked)
    with pytest.raises(SagaNotTried, match=r"http_irreversible.*pivot=.*approved=.*people=") as caught:
        await check("irreversible")
    assert "slow machine" not in str(caught.value)


@pytest.mark.parametrize(
    ("name", "is_warned"), [("token", False), ("returns_errors", False), ("unclassified", True)]
)
async def test_decline_is_warned_of_only_if_nothing_can_recognize_one(check, name, is_warned):
    report = await check(name, faults=[Fault.FAILS])
    (point,) = report.require().points
    assert "an operator must resolve" in point.why
    assert ("WARN" in str(report)) is is_warned
