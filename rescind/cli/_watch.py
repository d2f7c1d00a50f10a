"""Shows a saga's progress in the terminal and reports its outcome."""

import asyncio
import time
from collections.abc import Callable, Coroutine, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, Protocol, TypeAlias

from pydantic import ValidationError
from rich.console import Console, Group, RenderableType
from rich.live import Live
from temporalio.api.enums.v1 import PendingWorkflowTaskState
from temporalio.client import (
    WorkflowExecutionDescription,
    WorkflowFailureError,
    WorkflowHandle,
    WorkflowQueryFailedError,
)
from temporalio.exceptions import ApplicationError, CancelledError, FailureError
from temporalio.service import RPCError, RPCStatusCode

from rescind.agents._messages import AGENT_REFUSED
from rescind.cli._connection import RPC_LIMIT, Server, idle_queues, namespace_id
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._ledger import opened
from rescind.cli._tables import ending, line, note, steps_table
from rescind.cli._terminal import Text, command_line
from rescind.contract._errors import deepest
from rescind.ledger._report import report_of
from rescind.plans._messages import PLAN_REFUSED
from rescind.protocol._report import Compensation, Outcome, SagaReport, StepReport
from rescind.protocol._states import STANDING, RecordState
from rescind.recovery._history import first_words, steps_in_history
from rescind.saga._saga import QUERY

CODES: Mapping[Outcome, ExitCode] = {
    Outcome.COMPLETED: ExitCode.DONE,
    Outcome.UNDONE: ExitCode.UNDONE,
    Outcome.CANCELED: ExitCode.UNDONE,
    Outcome.INCOMPLETE: ExitCode.NOT_CLEAN,
    Outcome.LEFT: ExitCode.NOT_CLEAN,
    Outcome.RUNNING: ExitCode.NOT_CLEAN,
}
_NAMED_BY_US = ("SagaUndone", "UndoIncomplete")
AWAY = (RPCStatusCode.UNAVAILABLE, RPCStatusCode.DEADLINE_EXCEEDED, RPCStatusCode.CANCELLED)
NOT_NOW = (RPCStatusCode.DEADLINE_EXCEEDED, RPCStatusCode.CANCELLED, RPCStatusCode.FAILED_PRECONDITION)
QUERY_LIMIT = timedelta(seconds=3)
TAKE_UP_LIMIT = 6.0  # an idle worker picks up a workflow within 0.1 seconds
BELIEVED = 2  # a busy worker may miss one query
PACES = ((15.0, 0.4), (60.0, 1.0))  # (until this many seconds have elapsed, seconds between polls)
SLOW = 3.0
_GOES_ON = "a worker is responding; the saga continues"


@dataclass(frozen=True, slots=True)
class Closed:
    """The final state of a saga.

    Attributes:
        report: The final report.
        result: The workflow's result as JSON, if it completed.
        remark: A warning to print below the report.
    """

    report: SagaReport
    result: Any = None
    remark: str | None = None

    @property
    def code(self) -> ExitCode:
        """The exit code for the saga's outcome."""
        return CODES[self.report.outcome]


async def closed(server: Server, handle: WorkflowHandle[Any, Any]) -> Closed:
    """Wait for the workflow to close. Raise `Stopped` if the worker rejected its plan or agent input."""
    try:
        result = await handle.result()
    except WorkflowFailureError as error:
        return await _failed(server, handle, error.cause)
    report = await _on_record(server, handle)
    return Closed(report.model_copy(update={"outcome": Outcome.COMPLETED}), result)


async def _failed(server: Server, handle: WorkflowHandle[Any, Any], cause: BaseException) -> Closed:
    if isinstance(cause, ApplicationError) and cause.type in (PLAN_REFUSED, AGENT_REFUSED):
        raise Stopped(f"{handle.id}: {cause.message}", ExitCode.BAD_INPUT)
    if isinstance(cause, ApplicationError) and cause.type in _NAMED_BY_US and cause.details:
        try:
            return Closed(SagaReport.model_validate(cause.details[0]))
        except ValidationError:
            pass  # a report from another version; fall back to the ledger
    report = await _on_record(server, handle)
    error = report.error or (deepest(cause) if isinstance(cause, FailureError) else str(cause))
    steps = [step.model_copy(update={"compensation": _compensation(step)}) for step in report.steps]
    outcome = _believed(steps, cause)
    updates = {"outcome": outcome, "error": error, "steps": steps}
    return Closed(report.model_copy(update=updates), remark=_remark(cause, outcome))


def _compensation(step: StepReport) -> Compensation:
    if step.compensation is Compensation.FAILED or (step.state in STANDING and step.changed):
        return Compensation.FAILED
    undone = step.state is RecordState.UNDONE and step.changed
    return Compensation.COMPENSATED if undone else Compensation.NOT_NEEDED


def _believed(steps: list[StepReport], cause: BaseException) -> Outcome:
    """Infer an outcome that the workflow did not report. It is undone only if no effect is outstanding."""
    if any(step.compensation is Compensation.FAILED for step in steps):
        return Outcome.INCOMPLETE
    return Outcome.CANCELED if isinstance(cause, CancelledError) else Outcome.UNDONE


def _remark(cause: BaseException, outcome: Outcome) -> str | None:
    if outcome is not Outcome.INCOMPLETE:
        return None
    return (
        f"The workflow closed before it could undo its steps ({type(cause).__name__}), or another workflow is "
        "undoing them. The table shows their last known state."
    )


async def _on_record(server: Server, handle: WorkflowHandle[Any, Any]) -> SagaReport:
    """Return the ledger's report with step summaries from history, or the history's report without a ledger."""
    from_history = await told_by_history(server, handle, await handle.describe())
    from_ledger = await _kept(server, from_history.saga)
    if from_ledger is None:
        return from_history
    summaries = {step.step: step.summary for step in from_history.steps}
    steps = [
        step.model_copy(update={"summary": summaries.get(step.step, step.summary)})
        for step in from_ledger.steps
    ]
    return from_ledger.model_copy(update={"steps": steps})


async def _kept(server: Server, saga: str) -> SagaReport | None:
    if not server.ledger:
        return None
    try:
        async with opened(server.ledger) as ledger:
            view = await ledger.show(f"{await namespace_id(server.client)}/{saga}")
    except Stopped:
        return None  # the caller falls back to the workflow history
    return report_of(view) if view else None


Closing: TypeAlias = Callable[[Server, WorkflowHandle[Any, Any]], Coroutine[Any, Any, Closed]]


async def follow(
    server: Server,
    handle: WorkflowHandle[Any, Any],
    console: Console,
    watch_command: str,
    *,
    closing: Closing = closed,
    command: str | None = None,
) -> ExitCode:
    """Show a saga until it ends, then print its report.

    Args:
        server: The Temporal connection.
        handle: The saga's workflow.
        console: The console to print to.
        watch_command: The shell command that resumes watching.
        closing: Waits for the workflow to close and returns the saga's final state.
        command: How users invoke the program, for approval hints.

    Returns:
        The exit code for the outcome, or 130 after Ctrl-C, which leaves the saga running.

    Raises:
        Stopped: The workflow does not exist, no worker picked it up, or the server is unreachable.
    """
    try:
        result = await _watch(server, handle, console, closing, (watch_command, command))
    except asyncio.CancelledError:
        console.print(Text(f"\nThe saga keeps running. To watch it again: {watch_command}"), soft_wrap=True)
        return ExitCode.INTERRUPTED
    except RPCError as error:
        raise _lost(error, handle.id, server, watch_command) from None
    _tell(server, handle, console, result)
    return result.code


async def _watch(
    server: Server,
    handle: WorkflowHandle[Any, Any],
    console: Console,
    closing: Closing,
    hints: tuple[str, str | None],
) -> Closed:
    watch_command, command = hints
    started_at, missed_polls = time.monotonic(), 0
    result = asyncio.ensure_future(closing(server, handle))
    try:
        with screen(console) as display:
            while not result.done():
                polled_at = time.monotonic()
                progress = _with_hints(await look(server, handle), handle.id, command)
                missed_polls = missed_polls + 1 if progress.stall_reason else 0
                display.show(progress if missed_polls >= BELIEVED else replace(progress, stall_reason=None))
                if not progress.picked_up and polled_at - started_at > TAKE_UP_LIMIT and not result.done():
                    raise _not_taken_up(handle.id, watch_command)
                await asyncio.wait({result}, timeout=_pace(time.monotonic() - started_at))
        return await result
    finally:
        result.cancel()


@dataclass(frozen=True, slots=True)
class Look:
    """The result of polling a running saga once.

    Attributes:
        report: The steps so far.
        from_query: Whether a worker responded to the query. Otherwise the steps come from history.
        picked_up: Whether a worker has ever started a task of this workflow.
        remarks: The current attempt and last error of each retrying step.
        stall_reason: Why the saga is not progressing, or None.
    """

    report: SagaReport
    from_query: bool
    picked_up: bool
    remarks: Mapping[str, str] = field(default_factory=dict[str, str])
    stall_reason: str | None = None


def _with_hints(progress: Look, workflow_id: str, command: str | None) -> Look:
    """Add the `approve` command to the remarks of each step that is waiting for approval."""
    if command is None:
        return progress
    hints = {
        step.step: f"{note(step)}: {command_line(command, 'approve', workflow_id, '--step', step.step)}"
        for step in progress.report.steps
        if step.waits
    }
    return replace(progress, remarks={**progress.remarks, **hints})


def _pace(elapsed: float) -> float:
    return next((pause for limit, pause in PACES if elapsed < limit), SLOW)


def _tell(server: Server, handle: WorkflowHandle[Any, Any], console: Console, result: Closed) -> None:
    console.print(ending(result.report))
    if result.remark:
        console.print(Text(f"\n{result.remark}", "yellow"), soft_wrap=True)
    if page := server.page(handle.id):
        console.print(Text(f"\n{page}"), soft_wrap=True)


def _not_taken_up(workflow_id: str, watch_command: str) -> Stopped:
    return Stopped(
        f"The saga {workflow_id} was started, but no worker picked it up in {TAKE_UP_LIMIT:.0f} seconds. "
        f"No step has run yet; it will run once a worker polls its task queue. To watch it: {watch_command}",
        ExitCode.UNREACHABLE,
    )


def _lost(error: RPCError, workflow_id: str, server: Server, watch_command: str) -> Stopped:
    if error.status is RPCStatusCode.NOT_FOUND:
        return Stopped(
            f"There is no workflow {workflow_id!r} at {server.where}. Nothing was started.",
            ExitCode.BAD_INPUT,
        )
    problem = "stopped responding" if error.status in AWAY else f"returned an error: {error.message}"
    return Stopped(
        f"The Temporal server at {server.where} {problem}. The saga {workflow_id} was started and continues when "
        f"the server is back. To watch it again: {watch_command}",
        ExitCode.UNREACHABLE,
    )


async def look(server: Server, handle: WorkflowHandle[Any, Any]) -> Look:
    """Query the saga's progress, falling back to its history. Polling adds no history events."""
    description = await handle.describe(rpc_timeout=RPC_LIMIT)
    picked_up = _taken_up(description)
    report, responded = await _told_by_worker(handle) if picked_up else (None, False)
    stall_reason = None if responded else await _trouble(server, description)
    return Look(
        report=report or await told_by_history(server, handle, description),
        from_query=responded,
        picked_up=picked_up,
        remarks=_remarks(description),
        stall_reason=stall_reason,
    )


async def _told_by_worker(handle: WorkflowHandle[Any, Any]) -> tuple[SagaReport | None, bool]:
    """Return the queried report, if any, and whether a worker responded."""
    try:
        return await handle.query(QUERY, result_type=SagaReport, rpc_timeout=QUERY_LIMIT), True
    except WorkflowQueryFailedError:
        return None, True  # the workflow has not entered its saga yet
    except RPCError as error:
        if error.status in NOT_NOW:
            return None, False
        raise


async def told_by_history(
    server: Server, handle: WorkflowHandle[Any, Any], description: WorkflowExecutionDescription
) -> SagaReport:
    """Build a saga report from the workflow history."""
    first_run = description.raw_description.workflow_execution_info.first_run_id
    saga = f"{description.id}/{first_run or description.run_id}"
    steps = await steps_in_history(handle, server.client.data_converter)
    return SagaReport(saga=saga, outcome=Outcome.RUNNING, steps=[step.report for step in steps])


def _taken_up(description: WorkflowExecutionDescription) -> bool:
    pending = description.raw_description.pending_workflow_task
    waiting = pending.state == PendingWorkflowTaskState.PENDING_WORKFLOW_TASK_STATE_SCHEDULED
    return description.history_length > 2 or not (waiting and pending.attempt <= 1)


async def _trouble(server: Server, description: WorkflowExecutionDescription) -> str | None:
    """Explain why no worker responds, as far as the server knows."""
    pending = description.raw_description.pending_workflow_task
    if pending.attempt > 1:
        return (
            f"the workflow task keeps failing (attempt {pending.attempt}) because of a bug or an incompatible worker "
            "version. This causes no rollback; deploy a fix to continue"
        )
    if idle := await idle_queues(server.client, description.task_queue):
        return f"no worker polls the task queue {description.task_queue!r} for {' or '.join(idle)} tasks"
    return f"no worker on the task queue {description.task_queue!r} is responding"


def _remarks(description: WorkflowExecutionDescription) -> dict[str, str]:
    return {
        pending.activity_id.partition("/")[
            0
        ]: f"attempt {pending.attempt}: {first_words(pending.last_failure)}"
        for pending in description.raw_description.pending_activities
        if pending.attempt > 1 and pending.HasField("last_failure")
    }


class Screen(Protocol):
    """Displays a saga's progress."""

    def show(self, progress: Look) -> None:
        """Display the latest progress."""
        ...


@contextmanager
def screen(console: Console) -> Generator[Screen]:
    """Yield a live table on a terminal, or a line-based display otherwise."""
    if not console.is_terminal:
        yield _Lines(console)
        return
    with Live(console=console, auto_refresh=False, transient=True) as live:
        yield _Table(live)


class _Table:
    def __init__(self, live: Live) -> None:
        self._live = live

    def show(self, progress: Look) -> None:
        self._live.update(_picture(progress), refresh=True)


class _Lines:
    def __init__(self, console: Console) -> None:
        self._console = console
        self._said = {"stall": _GOES_ON}

    def show(self, progress: Look) -> None:
        for step in progress.report.steps:
            self._say(step.step, line(step, progress.remarks.get(step.step)))
        self._say("stall", progress.stall_reason or _GOES_ON)

    def _say(self, key: str, message: str) -> None:
        if self._said.get(key) != message:
            self._said[key] = message
            self._console.print(Text(message), soft_wrap=True)


def _picture(progress: Look) -> RenderableType:
    warning = (
        f"\n{progress.stall_reason}; the saga is waiting and no progress is lost"
        if progress.stall_reason
        else ""
    )
    return Group(steps_table(progress.report, progress.remarks), Text(warning, "yellow"))
