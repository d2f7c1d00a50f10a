"""Which waits a workflow's description shows, and what each advises. No server is involved."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from temporalio.api.workflow.v1 import PendingActivityInfo
from temporalio.api.workflowservice.v1 import DescribeWorkflowExecutionResponse

from rescind._core.contract._sentences import RETRY_WAIT_PREFIX, UNDO_WAIT_PREFIX
from rescind._core.protocol._states import RecordState
from rescind._core.reports._wait_reader import _RunReader
from rescind._core.reports._waits import Wait
from rescind._core.temporal_reads._saga_work import SagaWork
from rescind.cli._tables import format_attempts_by_step
from rescind.console._timeline import _label_attempt

LONG_AGO, SOON = datetime.now(UTC) - timedelta(days=1), datetime.now(UTC) + timedelta(days=1)
NOTE = {"saga": "w/r", "workflow_id": "w", "cause": "c", "advice": "a", "step": "pay#1", "activity_id": "own"}

NOTES = {
    "during the timer": (NOTE, None, True),
    "the next attempt is due": (NOTE, {"attempt": 1}, True),
    "it has only just started": (NOTE, {"attempt": 1, "last_started_time": SOON}, True),
    "a worker is running it": (NOTE, {"attempt": 1, "last_started_time": LONG_AGO}, False),
    "it has failed for another reason": (NOTE, {"attempt": 2}, False),
    "another activity is retried": (NOTE | {"activity_id": "other"}, {"attempt": 2}, True),
    "of another saga": (NOTE | {"saga": "w/r~k"}, None, False),
    "copied from another workflow": (NOTE | {"workflow_id": "parent"}, None, False),
    "removed under a codec": (None, None, False),
}


@pytest.mark.parametrize(("note", "attempt", "is_shown"), NOTES.values(), ids=NOTES)
async def test_retry_note_is_a_wait_until_a_worker_accepts_the_step(note, attempt, is_shown):
    async def read_memo(_):
        return note

    pending = [PendingActivityInfo(activity_id="own", **attempt)] if attempt else []
    raw = DescribeWorkflowExecutionResponse(pending_activities=pending)
    raw.workflow_execution_info.memo.fields.get_or_create("rescind_retry_0")
    run = SimpleNamespace(id="w", run_id="r", history_length=9, memo_value=read_memo)
    run.raw_description, run.raw_info = raw, raw.workflow_execution_info
    waits = await _RunReader(SagaWork(None, "w/r"), run)._read_retry_notes()
    assert [(wait.step, wait.advice, wait.is_delayed) for wait in waits] == [("pay#1", "a", True)] * is_shown


@pytest.mark.parametrize(
    ("kind", "name", "remedy"),
    [
        ("workflow_task", "", "`workflows`"),
        ("activity", "notify", "`activities`"),
        ("activity", "rescind.seal", "RescindPlugin to"),
        ("call", "create_bucket", "tools="),
        ("call", "remote.pay.step", "`undoable_remote`"),
        ("compensation", "charge.undo", "charge and its compensation"),
    ],
)
def test_unregistered_work_names_where_to_register_it(kind, name, remedy):
    wait = Wait(kind=kind, state="backing_off", workflow_id="w", activity=name, attempts=1)
    error = f"NotFoundError: {name or 'Workflow class Order'} is not registered on this worker"
    assert remedy in wait.model_copy(update={"last_error": error}).advice
    assert wait.model_copy(update={"last_error": "NotFoundError: no such order"}).specific_advice is None


@pytest.mark.parametrize(
    ("attempts", "since", "expected"),
    [(0, SOON, (False, False)), (0, LONG_AGO, (True, False)), (1, SOON, (True, True))],
)
def test_lock_request_blames_another_saga_only_after_it_was_blocked(attempts, since, expected):
    wait = Wait(kind="lock", state="running", workflow_id="w", attempts=attempts, since=since)
    assert (wait.is_delayed, "another saga" in wait.text) == expected


@pytest.mark.parametrize(("kind", "argument"), [("call", "`activities`"), ("workflow_task", "`workflows`")])
def test_queued_work_names_what_a_running_worker_may_lack(kind, argument):
    assert argument in Wait(kind=kind, state="queued", workflow_id="w", queued_since=LONG_AGO).advice


@pytest.mark.parametrize("error", ["KeyError", "Workflow class Order is not registered on this worker"])
def test_failing_workflow_task_refers_to_the_log_for_later_errors(error):
    wait = Wait(kind="workflow_task", state="running", workflow_id="w", attempts=3, last_error=error)
    assert "worker's log" in wait.advice


@pytest.mark.parametrize(
    ("error", "is_wait"),
    [
        (f"{UNDO_WAIT_PREFIX}a request may arrive", True),
        (f"InFlight: {RETRY_WAIT_PREFIX}it may", True),
        ("503", False),
    ],
)
def test_wait_for_a_late_request_is_not_shown_as_an_error(error, is_wait):
    wait = Wait(kind="compensation", state="backing_off", workflow_id="w", attempts=2, last_error=error)
    effect = SimpleNamespace(key="w/r/pay#1", state=RecordState.UNDOING, undo_try=2, error=error)
    [remark] = format_attempts_by_step(SimpleNamespace(id="ns/w/r", effects=[effect])).values()
    views = [wait.text, remark, _label_attempt(error)]
    assert [("waiting" in view, "attempt" in view) for view in views] == [(is_wait, not is_wait)] * 3
