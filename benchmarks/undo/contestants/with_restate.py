"""A saga on Restate, which journals a handler's steps and invokes it again after a crash.

Following Restate's saga guide, compensations are registered before each step and run in reverse on a terminal
error, including cancellation. It takes the same precautions as `careful_temporal.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any, TypeVar

from restate import RunOptions, TerminalError, Workflow, WorkflowContext

from benchmarks.undo import vendor
from benchmarks.undo.contestant import INITIAL_RETRY_SECONDS, MAX_ATTEMPTS
from benchmarks.undo.contestants._restate import SERVICE_NAME, RestateContestant
from benchmarks.undo.scoring import ReportedOutcome
from benchmarks.undo.steps import Step, Values

T = TypeVar("T")

SERVICE = Workflow(SERVICE_NAME)


def wrap_terminal_errors(action: Callable[..., T], *arguments: Any) -> Callable[[], T]:
    """Wrap an action so that non-retryable errors become `TerminalError`."""

    def run() -> T:
        try:
            return action(*arguments)
        except vendor.NON_RETRYABLE_ERRORS as error:
            raise TerminalError(str(error), metadata={"kind": type(error).__name__}) from error

    return run


def build_run_options(count: int = MAX_ATTEMPTS) -> RunOptions[Any]:
    """Return run options that allow `count` attempts."""
    return RunOptions(max_attempts=count, initial_retry_interval=timedelta(seconds=INITIAL_RETRY_SECONDS))


@SERVICE.main(name="run")
async def do_task(ctx: WorkflowContext, steps: list[dict[str, Any]]) -> dict[str, Any]:
    """Apply all steps, or undo them and return the result of `undo_steps`."""
    undos: list[tuple[Step, str, Values, str]] = []
    try:
        for index, step in enumerate(Step(**fields) for fields in steps):
            key = f"{ctx.key()}-{index}"
            before = await ctx.run_typed(
                "look", wrap_terminal_errors(vendor.read_before_image, step), build_run_options()
            )
            undos.append((step, key, before, ""))
            options = build_run_options(MAX_ATTEMPTS if vendor.can_retry(step) else 1)
            record_id = await ctx.run_typed(
                "do", wrap_terminal_errors(vendor.apply_step_once, step, key, before), options
            )
            undos[-1] = (step, key, before, record_id)
    except TerminalError as error:
        if (error.metadata or {}).get("kind") == "Refused":
            undos.pop()  # a rejected call has no effect
        return await undo_steps(ctx, undos)
    return {"done": True}


async def undo_steps(ctx: WorkflowContext, undos: list[tuple[Step, str, Values, str]]) -> dict[str, Any]:
    """Undo in reverse order. Return the steps with residue and the errors of the stuck steps."""
    residue, stuck = list[int](), dict[int, str]()
    for index, call in reversed([*enumerate(undos)]):
        try:
            if await ctx.run_typed(
                "undo", wrap_terminal_errors(vendor.undo_if_applied, *call), build_run_options()
            ):
                residue.append(index)
        except TerminalError as error:
            stuck[index] = error.message
    return {"left": residue, "stuck": stuck}


class Saga(RestateContestant):
    """Restate."""

    title = "Restate"
    page = "https://docs.restate.dev/guides/sagas"
    service = SERVICE

    async def ended(self, name: str) -> ReportedOutcome:
        """Read the outcome from the handler's response. A killed invocation has no result."""
        response = await self.wait_for_response(name)
        if response.is_error:
            return ReportedOutcome(is_interrupted=True, message=response.text)
        result = response.json()
        if result.get("done"):
            return ReportedOutcome(is_done=True)
        asks = frozenset(int(index) for index in result["stuck"])
        return ReportedOutcome(
            residue_steps=frozenset(result["left"]), escalated_steps=asks, message=str(result["stuck"])
        )
