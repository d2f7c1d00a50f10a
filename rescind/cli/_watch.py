"""Follows a saga in the terminal until it ends, and says how it ended."""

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


@dataclass(frozen=True, slots=True)
class Closed:
    """How a saga ended.

    Attributes:
        report: Its report.
        result: What the workflow returned, as JSON, if it completed.
        remark: What a person should know beside the report.
    """

    report: SagaReport
    result: Any = None
    remark: str | None = None

    @property
    def code(self) -> ExitCode:
        """The exit code that says it."""
        return CODES[self.report.outcome]


async def closed(server: Server, handle: WorkflowHandle[Any, Any]) -> Closed:
    """Wait until the workflow is closed, and tell how its saga ended.

    Raises:
        temporalio.service.RPCError: The server does not answer any more.
        Stopped: It was a plan or an agent, and the worker has refused it.
    """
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
            pass  # an older or a newer report; the ledger has it, too
    report = await _on_record(server, handle)
    error = report.error or (deepest(cause) if isinstance(cause, FailureError) else str(cause))
    steps = [step.model_copy(update={"compensation": _compensation(step)}) for step in report.steps]
    outcome = _believed(steps, cause)
    known = {"outcome": outcome, "error": error, "steps": steps}
    return Closed(report.model_copy(update=known), remark=_remark(cause, outcome))


def _compensation(step: StepReport) -> Compensation:
    if step.compensation is Compensation.FAILED or (step.state in STANDING and step.changed):
        return Compensation.FAILED
    undone = step.state is RecordState.UNDONE and step.changed
    return Compensation.COMPENSATED if undone else Compensation.NOT_NEEDED


def _believed(steps: list[StepReport], cause: BaseException) -> Outcome:
    """What is said of a saga whose workflow could not say it: undone only where nothing is known to stand."""
    if any(step.compensation is Compensation.FAILED for step in steps):
        return Outcome.INCOMPLETE
    return Outcome.CANCELED if isinstance(cause, CancelledError) else Outcome.UNDONE


def _remark(cause: BaseException, outcome: Outcome) -> str | None:
    if outcome is not Outcome.INCOMPLETE:
        return None
    return (
        f"The workflow was closed before it could undo its steps ({type(cause).__name__}), or somebody else undoes "
        "them now. The table says what is known to stand."
    )


async def _on_record(server: Server, handle: WorkflowHandle[Any, Any]) -> SagaReport:
    """The ledger's report in the history's words; where there is no ledger to read, the history's report."""
    told = await told_by_history(server, handle, await handle.describe())
    kept = await _kept(server, told.saga)
    if kept is None:
        return told
    words = {step.step: step.summary for step in told.steps}
    steps = [step.model_copy(update={"summary": words.get(step.step, step.summary)}) for step in kept.steps]
    return kept.model_copy(update={"steps": steps})


async def _kept(server: Server, saga: str) -> SagaReport | None:
    if not server.ledger:
        return None
    try:
        async with opened(server.ledger) as ledger:
            view = await ledger.show(f"{await namespace_id(server.client)}/{saga}")
    except Stopped:
        return None  # without a ledger the history still tells what was done
    return report_of(view) if view else None


Closing: TypeAlias = Callable[[Server, WorkflowHandle[Any, Any]], Coroutine[Any, Any, Closed]]


TAKE_UP_LIMIT = 6.0  # seconds until a worker should have begun; an idle one does within a tenth of one


BELIEVED = 2  # looks without an answer before trouble is told: a busy worker may miss one


PACES = (
    (15.0, 0.4),
    (60.0, 1.0),
)  # seconds between two looks in the first 15 seconds, and in the first minute


SLOW = 3.0


AWAY = (RPCStatusCode.UNAVAILABLE, RPCStatusCode.DEADLINE_EXCEEDED, RPCStatusCode.CANCELLED)


async def follow(
    server: Server,
    handle: WorkflowHandle[Any, Any],
    console: Console,
    again: str,
    *,
    closing: Closing = closed,
    command: str | None = None,
) -> ExitCode:
    """Show a saga until it ends, then print its report.

    Args:
        server: The server.
        handle: The saga's workflow.
        console: Where it is shown.
        again: The command that watches it again.
        closing: Waits for its end and tells how it ended.
        command: The program as a person calls it, for the hint how a step that waits for people is approved.

    Returns:
        0 done, 1 undone, 3 not clean, 130 after Ctrl-C: the saga goes on then.

    Raises:
        Stopped: No worker has begun with it, there is no such workflow, or the server is gone.
    """
    try:
        end = await _watch(server, handle, console, closing, (again, command))
    except asyncio.CancelledError:
        console.print(
            Text(f"\nThe saga goes on without this command. To watch it again: {again}"), soft_wrap=True
        )
        return ExitCode.INTERRUPTED
    except RPCError as error:
        raise _lost(error, handle.id, server, again) from None
    _tell(server, handle, console, end)
    return end.code


async def _watch(
    server: Server,
    handle: WorkflowHandle[Any, Any],
    console: Console,
    closing: Closing,
    hints: tuple[str, str | None],
) -> Closed:
    again, command = hints
    began, unanswered = time.monotonic(), 0
    end = asyncio.ensure_future(closing(server, handle))
    try:
        with screen(console) as shown:
            while not end.done():
                asked_at = time.monotonic()
                seen = _with_hints(await look(server, handle), handle.id, command)
                unanswered = unanswered + 1 if seen.trouble else 0
                shown.show(seen if unanswered >= BELIEVED else replace(seen, trouble=None))
                if not seen.taken_up and asked_at - began > TAKE_UP_LIMIT and not end.done():
                    raise _not_taken_up(handle.id, again)
                await asyncio.wait({end}, timeout=_pace(time.monotonic() - began))
        return await end
    finally:
        end.cancel()


@dataclass(frozen=True, slots=True)
class Look:
    """What was seen.

    Attributes:
        report: The steps so far.
        by_worker: Whether a worker has answered; otherwise the steps are those of the history.
        taken_up: Whether any worker has ever begun to work on the workflow.
        remarks: What is under way, by step: failed attempts and their errors.
        trouble: What keeps the saga from going on, for people; mostly None.
    """

    report: SagaReport
    by_worker: bool
    taken_up: bool
    remarks: Mapping[str, str] = field(default_factory=dict[str, str])
    trouble: str | None = None


def _with_hints(seen: Look, workflow_id: str, command: str | None) -> Look:
    """The look with the command by which each step that waits for people is approved."""
    if command is None:
        return seen
    hints = {
        step.step: f"{note(step)}: {command_line(command, 'approve', workflow_id, '--step', step.step)}"
        for step in seen.report.steps
        if step.waits
    }
    return replace(seen, remarks={**seen.remarks, **hints})


def _pace(elapsed: float) -> float:
    return next((pause for limit, pause in PACES if elapsed < limit), SLOW)


def _tell(server: Server, handle: WorkflowHandle[Any, Any], console: Console, end: Closed) -> None:
    console.print(ending(end.report))
    if end.remark:
        console.print(Text(f"\n{end.remark}", "yellow"), soft_wrap=True)
    if page := server.page(handle.id):
        console.print(Text(f"\n{page}"), soft_wrap=True)


def _not_taken_up(workflow_id: str, again: str) -> Stopped:
    return Stopped(
        f"The saga {workflow_id} was started, and no worker has begun with it in {TAKE_UP_LIMIT:.0f} seconds. Nothing "
        f"has been done yet; it begins as soon as a worker polls its task queue. To watch it then: {again}",
        ExitCode.UNREACHABLE,
    )


def _lost(error: RPCError, workflow_id: str, server: Server, again: str) -> Stopped:
    if error.status is RPCStatusCode.NOT_FOUND:
        return Stopped(
            f"There is no workflow {workflow_id!r} at {server.where}. Nothing was started.",
            ExitCode.BAD_INPUT,
        )
    what = "does not answer any more" if error.status in AWAY else f"answered with an error: {error.message}"
    return Stopped(
        f"The Temporal server at {server.where} {what}. The saga {workflow_id} was started; it goes on when the "
        f"server is back. To watch it again: {again}",
        ExitCode.UNREACHABLE,
    )


QUERY_LIMIT = timedelta(seconds=3)


NOT_NOW = (RPCStatusCode.DEADLINE_EXCEEDED, RPCStatusCode.CANCELLED, RPCStatusCode.FAILED_PRECONDITION)


async def look(server: Server, handle: WorkflowHandle[Any, Any], *, ask_worker: bool = True) -> Look:
    """Look at a saga; nothing is written to its history.

    Args:
        server: The server.
        handle: The workflow.
        ask_worker: Ask a worker first, for three seconds at most.

    Raises:
        temporalio.service.RPCError: The server does not answer.
    """
    described = await handle.describe(rpc_timeout=RPC_LIMIT)
    taken_up = _taken_up(described)
    report, answered = await _told_by_worker(handle) if ask_worker and taken_up else (None, False)
    trouble = None if answered else await _trouble(server, described)
    return Look(
        report=report or await told_by_history(server, handle, described),
        by_worker=answered,
        taken_up=taken_up,
        remarks=_remarks(described),
        trouble=trouble,
    )


async def _told_by_worker(handle: WorkflowHandle[Any, Any]) -> tuple[SagaReport | None, bool]:
    """The report, and whether a worker has answered at all."""
    try:
        return await handle.query(QUERY, result_type=SagaReport, rpc_timeout=QUERY_LIMIT), True
    except WorkflowQueryFailedError:
        return None, True  # it has not come to its saga yet
    except RPCError as error:
        if error.status in NOT_NOW:
            return None, False
        raise


async def told_by_history(
    server: Server, handle: WorkflowHandle[Any, Any], described: WorkflowExecutionDescription
) -> SagaReport:
    """What the history tells of a saga's steps."""
    first_run = described.raw_description.workflow_execution_info.first_run_id
    saga = f"{described.id}/{first_run or described.run_id}"
    steps = await steps_in_history(handle, server.client.data_converter)
    return SagaReport(saga=saga, outcome=Outcome.RUNNING, steps=[each.report for each in steps])


def _taken_up(described: WorkflowExecutionDescription) -> bool:
    pending = described.raw_description.pending_workflow_task
    waiting = pending.state == PendingWorkflowTaskState.PENDING_WORKFLOW_TASK_STATE_SCHEDULED
    return described.history_length > 2 or not (waiting and pending.attempt <= 1)


async def _trouble(server: Server, described: WorkflowExecutionDescription) -> str | None:
    """Why no worker answers, so far as the server knows."""
    pending = described.raw_description.pending_workflow_task
    if pending.attempt > 1:
        return (
            f"the workflow's own code does not go on (attempt {pending.attempt}): a bug, or a worker of another "
            "version. Nothing is undone by it; mend the code and the saga goes on"
        )
    if idle := await idle_queues(server.client, described.task_queue):
        return f"no worker polls the task queue {described.task_queue!r} for {' or '.join(idle)} tasks"
    return f"no worker of the task queue {described.task_queue!r} answers"


def _remarks(described: WorkflowExecutionDescription) -> dict[str, str]:
    return {
        each.activity_id.partition("/")[0]: f"try {each.attempt}: {first_words(each.last_failure)}"
        for each in described.raw_description.pending_activities
        if each.attempt > 1 and each.HasField("last_failure")
    }


_GOES_ON = "a worker answers; the saga goes on"


class Screen(Protocol):
    """Where looks at a saga are shown."""

    def show(self, look: Look) -> None:
        """Show what was seen last."""
        ...


@contextmanager
def screen(console: Console) -> Generator[Screen]:
    """A live table where the console is a terminal, else lines."""
    if not console.is_terminal:
        yield _Lines(console)
        return
    with Live(console=console, auto_refresh=False, transient=True) as live:
        yield _Table(live)


class _Table:
    def __init__(self, live: Live) -> None:
        self._live = live

    def show(self, look: Look) -> None:
        self._live.update(_picture(look), refresh=True)


class _Lines:
    def __init__(self, console: Console) -> None:
        self._console = console
        self._said = {"trouble": _GOES_ON}

    def show(self, look: Look) -> None:
        for step in look.report.steps:
            self._say(step.step, _as_line(step, look))
        self._say("trouble", look.trouble or _GOES_ON)

    def _say(self, about: str, words: str) -> None:
        """Say it unless it was the last that was said about this."""
        if self._said.get(about) != words:
            self._said[about] = words
            self._console.print(Text(words), soft_wrap=True)


def _as_line(step: StepReport, look: Look) -> str:
    return line(step, look.remarks.get(step.step))


def _picture(look: Look) -> RenderableType:
    below = Text(f"\n{look.trouble}; the saga waits, nothing is lost", "yellow") if look.trouble else Text("")
    return Group(steps_table(look.report, look.remarks), below)
