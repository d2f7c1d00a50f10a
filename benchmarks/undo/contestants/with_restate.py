"""A hand-written saga on Restate.

The saga is a handler of a virtual object that is keyed by the resource, so Restate runs one at a time. It keeps its
calls in the object's state. A `recover` message is queued behind it, and undoes what a kill leaves.

Restate runs an interrupted action again. A token journaled before the action detects that.
"""

from collections.abc import Callable
from dataclasses import asdict
from datetime import timedelta
from typing import Any
from uuid import uuid4

from pydantic import TypeAdapter
from restate import (
    ObjectContext,
    ObjectSharedContext,
    RunOptions,
    TerminalError,
    VirtualObject,
    wait_completed,
)

from benchmarks.undo import vendor
from benchmarks.undo.contestant import (
    CALL_TIMEOUT_SECONDS,
    IN_FLIGHT_SECONDS,
    INITIAL_RETRY_SECONDS,
    MAX_ATTEMPTS,
)
from benchmarks.undo.contestants._restate import RestateContestant
from benchmarks.undo.contestants.by_hand import (
    FINAL_ERRORS,
    Call,
    Rollback,
    apply_guarded,
    count_attempts,
    undo_if_applied,
)
from benchmarks.undo.steps import Job

JOBS = VirtualObject("Jobs")


def run_action(
    ctx: ObjectContext, action: Callable[..., Any], *args: Any, attempts: int = MAX_ATTEMPTS
) -> Any:
    """Journal an action, and turn errors that rule out a retry into `TerminalError`."""

    def run() -> Any:
        try:
            return action(*args)
        except FINAL_ERRORS as error:
            raise TerminalError(type(error).__name__) from error

    interval = timedelta(seconds=INITIAL_RETRY_SECONDS)
    return ctx.run_typed(
        action.__name__, run, RunOptions(max_attempts=attempts, initial_retry_interval=interval)
    )


# for termination
@JOBS.handler(kind="shared")
async def submit(ctx: ObjectSharedContext, request: dict[str, Any]) -> str:
    """Queue the saga and its recovery, and return the saga's invocation ID."""
    saga = ctx.object_send(run, ctx.key(), request)
    ctx.object_send(recover, ctx.key(), None)  # if `run` sent it, a kill would end it too (server 1.8.1)
    return await saga.invocation_id()


@JOBS.handler()
async def run(ctx: ObjectContext, request: dict[str, Any]) -> dict[str, Any] | None:
    """Apply all steps and return None, or undo the attempted ones."""
    # for termination
    await recover(ctx)
    calls, token, rollback = list[Call](), uuid4().hex, None
    try:
        for index, step in enumerate(TypeAdapter(Job).validate_python(request).steps):
            before, owner = await run_action(ctx, lambda: (vendor.read_before_image(step), token))  # noqa: B023  (runs in this iteration)
            calls.append(Call(step, f"{ctx.request().id}-{index}", before))
            # for termination
            ctx.set("calls", [asdict(call) for call in calls])
            applying = run_action(
                ctx, apply_guarded, calls[-1], owner != token, attempts=count_attempts(step)
            )
            try:
                await wait_completed(applying)
            except TerminalError:  # cancelled: the running call must still end before it is undone
                calls[-1].record_id = await applying
                raise
            calls[-1].record_id = await applying
    except TerminalError as error:
        rollback = await undo_calls(ctx, calls[:-1] if error.message == "Refused" else calls)
    # for termination
    ctx.clear("calls")
    return rollback


# for termination
@JOBS.handler()
async def recover(ctx: ObjectContext) -> None:
    """Undo the calls of a killed invocation, once its last call can no longer take effect."""
    if stored := await ctx.get("calls", type_hint=list[Any]):
        await ctx.sleep(timedelta(seconds=CALL_TIMEOUT_SECONDS + IN_FLIGHT_SECONDS))
        ctx.set("recovered", await undo_calls(ctx, TypeAdapter(list[Call]).validate_python(stored)))
        ctx.clear("calls")


async def undo_calls(ctx: ObjectContext, calls: list[Call]) -> dict[str, Any]:
    """Undo in reverse order, continuing after a failure."""
    rollback = Rollback([], [])
    for index, call in reversed([*enumerate(calls)]):
        try:
            if await run_action(ctx, undo_if_applied, call):
                rollback.residue.append(index)
        except TerminalError:
            rollback.stuck.append(index)
    return asdict(rollback)


class Saga(RestateContestant):
    """Restate."""

    title = "Restate"
    service = JOBS
