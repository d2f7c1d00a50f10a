"""Child sagas: child workflows whose steps are recorded in the root saga and undone with it.

A child undoes its own steps, because it knows which are running. If it is terminated, the root uses the ledger. Nested
positions such as `(2, 1)` order the steps without a clock.

This module is the parent's side: `run_child_saga` pushes one record for the child, and starts it with its position in a
header. The child's side is `_run_as_child_saga` in `_inherited_saga.py`.

A child's result lists its applied steps in the field `part`. The seal compares the workflow's view with the ledger's,
so that view cannot come from the ledger. A child cannot return a header, and a signal would add history events.

The root polls its children, because a reset run is never notified that its child was terminated. A run cannot detect
that it was reset, so every root polls, at a cost of two timer events per child.

A child joins its root's saga because two sagas would need two commits, and the second could fail.
"""

import asyncio
import contextvars
import functools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NoReturn, get_type_hints

from pydantic import JsonValue, RootModel, TypeAdapter, ValidationError
from pydantic_core import to_json
from temporalio import exceptions, workflow
from temporalio.api.common.v1 import Payload
from temporalio.exceptions import (
    ApplicationError,
    ChildWorkflowError,
    TerminatedError,
    WorkflowAlreadyStartedError,
    is_cancelled_exception,
)
from temporalio.workflow import ChildWorkflowHandle

from rescind._core._timings import TIMINGS
from rescind._core.adapters._undoable import CHILD_SAGA_WORKFLOWS
from rescind._core.contract._errors import (
    StepFailed,
    get_cause_message,
    get_failure_type,
    raise_if_taken_over,
)
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._sentences import (
    CANCELLED_ERROR,
    CHILD_ABSENT,
    CHILD_ALREADY_RUNNING,
    CHILD_REMAINS,
    STEP_FAILED,
)
from rescind._core.protocol._activity_spec import truncate_summary
from rescind._core.protocol._checkpoint import ChildSagaPosition, SagaCheckpoint
from rescind._core.protocol._formatting import escape_markdown
from rescind._core.protocol._keys import parse_saga_id, shorten_id
from rescind._core.protocol._payloads import ChildWorkflowRef
from rescind._core.protocol._report import Record, SagaReport
from rescind._core.protocol._saga_activities import (
    CHECK_CHILD_ACTIVITY,
    HAS_CHILD_CLOSED_ACTIVITY,
    CheckChildInput,
)
from rescind._core.protocol._states import RecordState
from rescind._core.saga._cancellation import await_shielded
from rescind._core.saga._patches import Patch
from rescind._core.saga._preconditions import require_plugin
from rescind._core.saga._scheduling import choose_id, start_internal_activity
from rescind._core.saga._stack import push_step
from rescind._core.saga._state import SagaContext, get_inherited_header
from rescind._core.saga._step import raise_if_cancelled
from rescind._core.wire._request_log import is_request_name
from rescind._temporal_compat import get_workflow_name, get_workflow_run_method, set_workflow_run_method

_CHECKS_PLUGIN = "rescind_checks_plugin"

pending_child_header: contextvars.ContextVar[Payload | None] = contextvars.ContextVar(
    "rescind_child", default=None
)
"""The header for the child workflow that is being started; the interceptor adds it."""


class ChildSagaResult(FrozenModel):
    """A child workflow's own `result`, with the checkpoint of its applied steps in `part`."""

    result: JsonValue
    part: SagaCheckpoint


class _UncheckedResult(RootModel[JsonValue]):
    """A `ChildSagaResult`, or the workflow's own result if its worker lacks the plugin."""


def saga_part[WorkflowT](definition: type[WorkflowT]) -> type[WorkflowT]:
    """Make an existing workflow class a child saga whenever it is started as a child inside a saga block.

    Its calls to undoable activities become steps of the parent's saga and are undone with it, even after the child has
    completed. The workflow must not open its own `Saga`, and is unaffected when started in any other way. As a child
    saga, it waits for a worker that has the plugin.

    Returns:
        The class, so that this function also works as a decorator.
    """
    CHILD_SAGA_WORKFLOWS.add(get_workflow_name(definition))
    run = get_workflow_run_method(definition)
    # The sandbox repeats this call for each run, on a class that it passes through.
    if hasattr(run, _CHECKS_PLUGIN):
        return definition

    @functools.wraps(run)
    async def run_with_plugin(*args: Any) -> Any:
        if get_inherited_header() is not None:  # without the plugin, nothing would open the saga
            await require_plugin()
        return await run(*args)

    setattr(run_with_plugin, _CHECKS_PLUGIN, True)
    set_workflow_run_method(definition, run_with_plugin)
    return definition


async def run_child_saga[ChildInputT, ChildResultT](
    context: SagaContext,
    run: Callable[[Any, ChildInputT], Awaitable[ChildResultT]] | str,
    arg: ChildInputT,
    *,
    name: str | None,
    id: str | None,  # noqa: A002  (Temporal's own parameter name)
) -> ChildResultT:
    """Run a child saga, given its run method or workflow type, as a step. See `Saga.child` for the errors."""
    workflow_type = run if isinstance(run, str) else get_workflow_name(run)
    record = context.steps.make_record(name or workflow_type, "", f"child saga {workflow_type}")
    record.is_saga = True
    push_step(context, record)
    owner = parse_saga_id(context.saga).short_name if context.key else workflow.info().workflow_id
    default_id = f"{owner}/{record.step}"
    child_id = id or choose_id(shorten_id(default_id), default_id)
    with context.mark_running(record):
        with context.throttle.count_running():
            child_result = await _execute_child_step(context, record, workflow_type, arg, child_id)
        context.steps.add_child_checkpoint(record.step, child_result.part)
        record.changed = False  # the effects belong to the child's own steps, and not to this record
        context.set_state(record, RecordState.APPLIED)
        raise_if_cancelled()
        result_type: Any = Any if isinstance(run, str) else get_type_hints(run).get("return", Any)
        result: ChildResultT = TypeAdapter(result_type).validate_json(to_json(child_result.result))
        return result


async def _execute_child_step(
    context: SagaContext, record: Record, workflow_type: str, arg: object, child_id: str
) -> ChildSagaResult:
    """Run the child workflow and return its result. If it fails, set the step's state and raise the step's error."""
    parent = ChildSagaPosition(
        saga=context.saga,
        epoch=context.epoch,
        step=record.step,
        seq=record.seq,
        undoable_only=context.options.undoable_only,
        allows_undeclared=context.options.allows_undeclared,
        concurrent_steps=context.list_concurrent_steps(record),
        pivots=context.parent.pivots if context.parent else tuple(sorted(context.pivots)),
    )
    header = SagaCheckpoint(under=parent).payload()
    execution = _execute_child_workflow(context, header, workflow_type, arg, child_id, summary=record.summary)
    task = asyncio.ensure_future(execution)
    try:
        result = await context.in_flight.wait_for_step(record.step, task)
    except WorkflowAlreadyStartedError as error:
        reason = CHILD_ALREADY_RUNNING.format(child_id=child_id)
        context.set_state(record, RecordState.ABSENT, error=reason)
        _raise_child_failure(record, error)
    except ChildWorkflowError as error:
        await _record_child_failure(context, record, error)
        _raise_child_failure(record, error)
    try:
        return _read_result(result)
    except ValidationError:
        await _fail_unrecorded_child(context, record, workflow_type, child_id)


async def _fail_unrecorded_child(
    context: SagaContext, record: Record, workflow_type: str, child_id: str
) -> NoReturn:
    """Fail the step of a child that completed as an ordinary workflow, because its worker lacks the plugin."""
    step = context.make_step_ref(record)
    await _check_child(
        context, record, CheckChildInput(step=step, workflow_id=child_id, run_id=None, has_completed=True)
    )
    context.add_untracked_calls([workflow_type])
    _raise_child_failure(
        record, ApplicationError(str(record.error), type="StepNotRegistered", non_retryable=True)
    )


async def _check_child(context: SagaContext, record: Record, params: CheckChildInput) -> None:
    """Leave the step in doubt, also in the ledger, if the child may have effects that were never recorded."""
    summary = f"check that {record.step} was recorded"
    checked = await await_shielded(
        start_internal_activity(CHECK_CHILD_ACTIVITY, params, None, summary), lambda: None
    )
    context.steps.add_grades(checked.grades)
    if not context.options.undoable_only:
        context.add_untracked_calls(checked.untracked_calls)
        context.note_undeclared_calls(checked.untracked_calls)
    if checked.state is RecordState.IN_DOUBT:
        # The child's steps in the ledger do not cover its effects, so an unwind must not clear this record, as it
        # does with every record that `is_saga`.
        record.is_saga = False
        context.set_state(record, RecordState.IN_DOUBT, error=checked.why)


async def _execute_child_workflow(
    context: SagaContext, header: Payload, workflow_type: str, arg: object, child_id: str, *, summary: str
) -> object:
    """Start the child and await it. This needs a task of its own, because it never resets `pending_child_header`."""
    pending_child_header.set(header)
    handle = await workflow.start_child_workflow(
        workflow_type,
        arg,
        id=child_id,
        result_type=_UncheckedResult,
        static_summary=truncate_summary(escape_markdown(summary)),
    )
    handle.add_done_callback(functools.partial(_add_child_report, context))
    return await wait_for_child(handle)


def _add_child_report(context: SagaContext, child: asyncio.Future[Any]) -> None:
    """Add a closed child's untracked calls, and the grades of its own undos, to the parent's saga.

    This is a callback, because the task that awaits the child never sees the outcome if it is cancelled in the same
    workflow task.
    """
    with suppress(asyncio.CancelledError, ValidationError):
        error = child.exception()
        report = _read_report(error.__cause__) if error else _read_result(child.result()).part
        if report:
            context.add_untracked_calls(report.beside)
            context.steps.add_grades(report.grades)
            _add_unannounced_calls(context, report)


def _add_unannounced_calls(context: SagaContext, report: SagaReport | SagaCheckpoint) -> None:
    """Let the parent's rollback alert about a child's calls, unless the child's own rollback has dealt with them."""
    if isinstance(report, SagaReport):
        if not report.tally.undone or report.error == CANCELLED_ERROR:
            # The worker has told operators about a step's requests.
            context.note_undeclared_calls(name for name in report.beside if not is_request_name(name))
    elif calls := report.unannounced:
        context.note_undeclared_calls(calls.undeclared)
        context.passed_calls.add_unjoined(calls.unjoined)
        context.passed_calls.add_children(calls.children)
        context.passed_calls.mark_passed(calls.due)


def _read_result(result: object) -> ChildSagaResult:
    return ChildSagaResult.model_validate(result.root if isinstance(result, _UncheckedResult) else result)


async def _record_child_failure(context: SagaContext, record: Record, error: ChildWorkflowError) -> None:
    """Set the step's state from the child's failure. A child undoes its own steps unless it was terminated."""
    raise_if_taken_over(error)
    if isinstance(error.cause, TerminatedError | exceptions.TimeoutError):
        context.progress.set_interruption("the workflow of a child saga was terminated or timed out")
    report = _read_report(error.cause)
    failure_type = get_failure_type(error.cause) if error.cause else None
    nothing_left = failure_type == "SagaUndone" or is_cancelled_exception(error)
    state = RecordState.ABSENT if nothing_left else RecordState.IN_DOUBT
    context.set_state(record, state, error=get_cause_message(error))
    # A child that ran but gave no report of this saga may have run on a worker without the plugin.
    has_started = bool(error.run_id)
    has_reported = report is not None and report.saga == context.saga
    if has_started and not has_reported and Patch.CHECK_FAILED_CHILD.is_active():
        step = context.make_step_ref(record)
        await _check_child(
            context,
            record,
            CheckChildInput(step=step, workflow_id=error.workflow_id, run_id=error.run_id),
        )


def _read_report(failure: BaseException | None) -> SagaReport | None:
    if isinstance(failure, ApplicationError) and failure.type in ("SagaUndone", "UndoIncomplete"):
        with suppress(IndexError, ValidationError):
            return SagaReport.model_validate(failure.details[0])
    return None


def _raise_child_failure(record: Record, error: BaseException) -> NoReturn:
    if is_cancelled_exception(error):
        raise asyncio.CancelledError from error
    absent = record.state is RecordState.ABSENT
    outcome = CHILD_ABSENT if absent else CHILD_REMAINS
    message = STEP_FAILED.format(step=record.step, error=record.error, outcome=outcome)
    raise StepFailed(message, step=record.step, absent=absent) from error


async def wait_for_child[ChildResultT](child: ChildWorkflowHandle[Any, ChildResultT]) -> ChildResultT:
    """Await a child workflow, and poll in case its close event never arrives.

    Terminating a workflow terminates its children. If the parent is then reset to an earlier point, it considers them
    running, and Temporal (observed with server 1.32) never delivers their close events.

    Raises:
        temporalio.exceptions.ChildWorkflowError: The child failed, or closed without an event in this run.
        asyncio.CancelledError: The child was cancelled and has closed.
    """
    poller = asyncio.ensure_future(_poll_until_child_closed(child))
    first = workflow.wait([child, poller], return_when=asyncio.FIRST_COMPLETED)
    await await_shielded(asyncio.ensure_future(first), child.cancel)
    if not child.done():
        raise _make_lost_close_event_error(child)
    # A cancelled poll activity raises `ActivityError`, which asyncio logs unless it is retrieved.
    poller.add_done_callback(lambda task: task.cancelled() or task.exception())
    poller.cancel()
    return await child


async def _poll_until_child_closed(child: ChildWorkflowHandle[Any, Any]) -> None:
    """Return once the child has closed and its close event has had time to arrive."""
    interval = TIMINGS.initial_child_poll_interval
    while True:
        await workflow.sleep(interval, summary=truncate_summary(f"wait before polling {child.id}"))
        params = ChildWorkflowRef(child=f"{child.id}/{child.first_execution_run_id}")
        if await start_internal_activity(
            HAS_CHILD_CLOSED_ACTIVITY, params, None, f"check whether {params.child} has closed"
        ):
            await workflow.sleep(TIMINGS.child_close_grace)
            return
        interval = min(2 * interval, TIMINGS.max_child_poll_interval)


def _make_lost_close_event_error(child: ChildWorkflowHandle[Any, Any]) -> ChildWorkflowError:
    info = workflow.info()
    error = ChildWorkflowError(
        "Child Workflow execution closed",
        namespace=info.namespace,
        workflow_id=child.id,
        run_id=child.first_execution_run_id or "",
        workflow_type="",
        initiated_event_id=0,
        started_event_id=0,
        retry_state=None,
    )
    message = f"{child.id} closed, but this run received no close event, probably because the run was reset"
    error.__cause__ = TerminatedError(message)
    return error
