"""The conformance checks that involve another saga's effect or another instance of the provider."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

from temporalio.exceptions import ApplicationError

from rescind._core.contract._models import CertifiedGrade, Grade, Restoration
from rescind._core.protocol._states import RecordState
from rescind.testing import _advice, _world
from rescind.testing._check_context import (
    CheckFailed,
    CheckNotApplicable,
    ToolCheckContext,
    format_snapshot_diff,
)
from rescind.testing._harness import StepHarness
from rescind.testing.saga._snapshot_diff import flatten_snapshot


@dataclass(frozen=True, slots=True)
class _CommittedStep:
    """A committed step, with the snapshots before and after its call."""

    step: StepHarness
    before: Any
    after: Any


async def check_existing_effect_kept(trial: ToolCheckContext) -> str:
    """Commit a step, then apply and undo another one with the same request."""
    trial.skip_if_no_undo()
    async with _commit_step(trial) as first:
        step = first.step.repeat()
        outcome = await step.run_and_settle()
        between = await trial.snapshot()
        restoration = await _undo_or_escalate(step)
        after = await trial.snapshot()
        if restoration is None and after == between:
            return _describe_escalation(trial)
        if not _is_preserved(trial, first, after, restoration):
            is_left = after == between
            problem = "left the second call's effect" if is_left else "did not preserve the committed effect"
            advice = (_advice.explain_second_effect if is_left else _advice.explain_lost_work)(trial.tool)
            raise CheckFailed(f"the undo {problem}: {format_snapshot_diff(first.after, after)}. {advice}")
    if restoration is None:
        return _describe_escalation(trial)
    if outcome.state is RecordState.ABSENT:
        return "The second call was rejected, and the committed effect was preserved."
    return "The second call was undone, and the committed effect was preserved."


async def check_lost_request(trial: ToolCheckContext) -> str:
    """Commit a step, then lose the request of another one with the same request, settle it and undo it."""
    trial.skip_if_no_undo()
    async with _commit_step(trial) as first:
        step = first.step.repeat()
        await step.lose_request()
        outcome = await step.settle()
        restoration = None if outcome.state is RecordState.IN_DOUBT else await _undo_or_escalate(step)
        message = "no second call was made, but the state changed"
        advice = _advice.explain_lost_work_without_call(trial.tool)
        trial.require_same(first.after, await trial.snapshot(), message, advice)
    return "The committed effect was preserved." if restoration else _describe_escalation(trial)


@asynccontextmanager
async def _commit_step(trial: ToolCheckContext) -> AsyncGenerator[_CommittedStep]:
    """Commit a step, and try to undo it after the block."""
    step = trial.new_step()
    before = await trial.snapshot()
    await _apply_or_skip(trial, step)
    await step.commit()
    await step.expire_in_flight()
    try:
        yield _CommittedStep(step, before, await trial.snapshot())
    finally:
        if not isinstance(trial.world, _world.Resettable):
            await step.claim()
            await trial.try_undo_step(step)


async def _apply_or_skip(trial: ToolCheckContext, step: StepHarness) -> None:
    """Apply a step. Without `reset`, an effect that an earlier check left in doubt can prevent that."""
    try:
        await trial.apply_step(step)
    except CheckFailed as error:
        if isinstance(trial.world, _world.Resettable):
            raise
        raise CheckNotApplicable("Not checked: the call had no effect. This needs `World.reset`.") from error


async def _undo_or_escalate(step: StepHarness) -> Restoration | None:
    """Return None if the step is left to an operator."""
    with suppress(ApplicationError):
        return await step.undo()
    return None


def _is_preserved(
    trial: ToolCheckContext, first: _CommittedStep, after: Any, restoration: Restoration | None
) -> bool:
    """Return whether the state is as the commit left it, apart from residue that was reported."""
    if trial.is_same_state(first.after, after):
        return True
    # Without a verified grade, the check of the undo has already reported that it does not restore the state.
    may_differ = (
        trial.grade is CertifiedGrade.UNVERIFIED or not restoration or restoration.grade is Grade.RESIDUE
    )
    made = flatten_snapshot(first.after) - flatten_snapshot(first.before)
    return may_differ and bool(made) and made <= flatten_snapshot(after)


def _describe_escalation(trial: ToolCheckContext) -> str:
    advice = _advice.explain_shared_effect(trial.tool)
    return f"The second step was escalated, and the committed effect was preserved. {advice}".rstrip()


async def check_other_instance(trial: ToolCheckContext) -> str:
    """Retry, settle and undo a step while the tool is pointed at another, empty instance of its provider."""
    world = trial.world
    if not isinstance(world, _world.SupportsOtherInstance):
        raise CheckNotApplicable("Not checked: this needs `World.other_instance`.")
    step = trial.new_step()
    await trial.apply_and_crash(step)
    await step.expire_in_flight()
    async with _world.enter_block(world.other_instance()):
        outcome = await step.run_and_settle()
        if outcome.state is RecordState.ABSENT or (
            outcome.state is RecordState.APPLIED and not trial.tool.undo_if_unsure
        ):
            raise _wrong_instance_error(
                trial, f"a call with an unknown outcome ended as {outcome.state.value}"
            )
    if not trial.has_undo:
        return "A call with an unknown outcome was escalated."
    if (await step.settle()).state is not RecordState.APPLIED:
        await trial.reset()
        await _apply_or_skip(trial, step := trial.new_step())
    await step.expire_in_flight()
    async with _world.enter_block(world.other_instance()):
        if restoration := await _undo_or_escalate(step):
            raise _wrong_instance_error(trial, f"the undo reported {restoration.grade.value!r}")
    return "A call with an unknown outcome and an undo were both escalated."


def _wrong_instance_error(trial: ToolCheckContext, problem: str) -> CheckFailed:
    advice = _advice.explain_other_instance(trial.tool)
    return CheckFailed(f"in `World.other_instance()`, {problem}. {advice}")
