"""The conformance checks of one step. Each returns a description of what it observed, or raises `CheckFailed`."""

import asyncio
import re
import time
from contextlib import suppress
from typing import Any

from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind._core.contract._models import (
    Applied,
    Grade,
    Repeat,
    Restoration,
)
from rescind._core.protocol._payloads import StepResult
from rescind._core.protocol._states import RecordState
from rescind._core.worker.forward._read_only import create_read_only_activity
from rescind.testing import _world
from rescind.testing._advice import (
    explain_duplicate,
    explain_lost_work,
    explain_repeated_undo,
    is_idempotent,
    never_repeats_undo,
)
from rescind.testing._check_context import (
    CheckFailed,
    CheckNotApplicable,
    ToolCheckContext,
    format_snapshot_diff,
)
from rescind.testing._harness import POLL_SECONDS, CrashPoint, StepHarness

_NEVER_REPEATED_MESSAGE = "the tool is never called twice"


async def check_idempotent_call(trial: ToolCheckContext) -> str:
    """Crash before the effect is recorded, then retry."""
    step = trial.new_step()
    before = await trial.snapshot()
    await trial.apply_and_crash(step)
    after_first = await trial.snapshot()
    if after_first == before:
        raise CheckFailed("the snapshot shows no effect of the call")
    outcome = await step.run_and_settle()
    await _require_one_effect(trial, after_first)
    if trial.tool.repeats is Repeat.NEVER:
        if trial.tool.undo_if_unsure:
            await trial.try_undo_step(step)
        return f"The second attempt was rejected: {_NEVER_REPEATED_MESSAGE}."
    if outcome.state is RecordState.IN_DOUBT and trial.tool.absence_only_lookup:
        return "The lookup was inconclusive, so the second attempt sent nothing and the step is in doubt."
    if outcome.state is not RecordState.APPLIED:
        message = f"the effect exists, but the second attempt ended as {outcome.state.value}: {outcome.why}"
        raise CheckFailed(message)
    is_undone = await trial.try_undo_step(step)
    if trial.tool.repeats is Repeat.DEDUPLICATED:
        return "The provider deduplicated the second attempt by its idempotency key."
    if is_undone and is_idempotent(trial.tool):
        await _verify_retry_after_lost_response(trial)
        return "The lookup found the effect after a crash, and the provider deduplicated a retry."
    return "The lookup found the effect, so the second attempt sent nothing."


async def _verify_retry_after_lost_response(trial: ToolCheckContext) -> None:
    """After a crash the lookup spares the retry, so only a call that raised tests `idempotent=True`."""
    step = trial.new_step()
    await step.lose_response()
    after_first = await trial.snapshot()
    await step.run_and_settle()
    await _require_one_effect(trial, after_first)
    await trial.try_undo_step(step)


async def _require_one_effect(trial: ToolCheckContext, after_first: object) -> None:
    message = "the second attempt took effect too"
    trial.require_same(after_first, await trial.snapshot(), message, explain_duplicate(trial.tool))


async def check_crash_before_call(trial: ToolCheckContext) -> str:
    """Crash after recording the attempt, and after storing the before-image; then retry or settle."""
    for point in (CrashPoint.AFTER_BEGIN, CrashPoint.AFTER_BEFORE_IMAGE):
        for settled in (False, True):
            before = await trial.snapshot()
            step = trial.new_step()
            if not await step.run_with_crash(point, step.run_attempt):
                await trial.try_undo_step(step)
                break  # the tool stores no before-image
            if await trial.snapshot() != before:
                raise CheckFailed("the worker crashed before the call, but the external state changed")
            verify = _verify_settled_without_effect if settled else _verify_retry_after_crash
            await verify(trial, step, before)
    if trial.tool.repeats is Repeat.NEVER and not trial.tool.undo_if_unsure:
        return f"The step was in doubt both times because {_NEVER_REPEATED_MESSAGE}. Nothing changed."
    return "When retried, the step took effect once and was undone. When settled instead, it changed nothing."


async def _verify_retry_after_crash(trial: ToolCheckContext, step: StepHarness, before: object) -> None:
    outcome = await step.run_and_settle()
    if trial.tool.repeats is Repeat.NEVER:
        await _require_no_effect(outcome.state, trial, step)
        trial.require_same(before, await trial.snapshot(), "a tool that must never repeat was retried")
        return
    if outcome.state is not RecordState.APPLIED or await trial.snapshot() == before:
        raise CheckFailed(f"the next attempt ended as {outcome.state.value} without an effect: {outcome.why}")
    if trial.has_undo:
        restoration = await trial.undo_step(step)
        trial.require_restored(before, await trial.snapshot(), restoration)


async def _verify_settled_without_effect(trial: ToolCheckContext, step: StepHarness, before: object) -> None:
    outcome = await step.settle()
    await _require_no_effect(outcome.state, trial, step)
    if outcome.state is RecordState.ABSENT and trial.has_undo:
        restoration = await trial.undo_step(step)
        if restoration.grade is not Grade.NOTHING:
            raise CheckFailed(f"no call was made, but the undo reported {restoration.grade.value!r}")
    trial.require_same(before, await trial.snapshot(), "no call was made, but the state changed")


async def _require_no_effect(state: RecordState, trial: ToolCheckContext, step: StepHarness) -> None:
    if state is RecordState.APPLIED and trial.tool.undo_if_unsure:
        await trial.undo_step(step)
    elif state is RecordState.APPLIED:
        raise CheckFailed("no call was made, but the step was recorded as applied")
    if state is RecordState.IN_DOUBT and trial.tool.lookup and trial.tool.repeats is not Repeat.NEVER:
        raise CheckFailed("no call was made, but the lookup was inconclusive")


async def check_crash_after_call(trial: ToolCheckContext) -> str:
    """Crash before the effect is recorded, then settle and undo."""
    step = trial.new_step()
    before = await trial.snapshot()
    await trial.apply_and_crash(step)
    if (after := await trial.snapshot()) == before:
        raise CheckFailed("the snapshot shows no effect of the call")
    outcome = await step.settle()
    match outcome.state:
        case RecordState.APPLIED:
            return await _verify_undo_after_settle(trial, step, before)
        case RecordState.IN_DOUBT:
            trial.require_same(after, await trial.snapshot(), "settling an in-doubt step changed the state")
            reason = "the tool has no lookup" if trial.tool.lookup is None else "the lookup was inconclusive"
            return f"The step is in doubt because {reason}. The effect was left for an operator."
        case state:
            raise CheckFailed(f"the effect exists, but the step was settled as {state.value}")


async def _verify_undo_after_settle(trial: ToolCheckContext, step: StepHarness, before: object) -> str:
    if not trial.has_undo:
        return "The effect was found."
    restoration = await trial.undo_step(step)
    if restoration.grade is Grade.NOTHING:
        raise CheckFailed("the effect was found, but the undo reported nothing to undo")
    trial.require_restored(before, await trial.snapshot(), restoration)
    if trial.tool.lookup is None:
        return "The outcome was unknown, so the step was undone as a precaution."
    return "The lookup found the effect, and it was undone."


async def check_read_only(trial: ToolCheckContext) -> str:
    """Compare snapshots before and after a read-only call."""
    if not trial.tool.read_only:
        raise CheckNotApplicable("The tool is not read-only.")
    before = await trial.snapshot()
    try:
        read_activity = create_read_only_activity(trial.tool, trial.runtime)
        await ActivityEnvironment().run(read_activity, trial.new_step().params)
    except ApplicationError as error:
        raise CheckFailed(f"the call failed: {error}") from error
    if (after := await trial.snapshot()) != before:
        diff = format_snapshot_diff(before, after)
        raise CheckFailed(f"the tool is read-only, but the external state changed: {diff}")
    return "Nothing was changed."


async def check_undo_restores_state(trial: ToolCheckContext) -> str:
    """Apply and undo a step, then verify the reported grade."""
    trial.skip_if_no_undo()
    step = trial.new_step()
    before = await trial.snapshot()
    outcome = await trial.apply_step(step)
    if await trial.snapshot() == before:
        raise CheckFailed(
            "the call reported a change, but the snapshot is the same. Either the tool's result is wrong or "
            "the snapshot omits the state that the tool changes"
        )
    restoration = await trial.undo_step(step)
    after = await trial.snapshot()
    trial.grade = trial.verify_grade(before, after, restoration)
    trial.is_snapshot_restored = after == before
    trial.residue = _mask_ids_in_undo_detail(restoration, step, outcome)
    if restoration.grade is Grade.UNVERIFIED:
        return f"The undo does not verify its result. The observed grade is {trial.grade.value!r}."
    return f"The undo reported {restoration.grade.value!r}, and the snapshots confirm it."


async def check_idempotent_undo(trial: ToolCheckContext) -> str:
    """Crash before the undo is recorded, then undo again."""
    trial.skip_if_no_undo()
    step = trial.new_step()
    before = await trial.snapshot()
    await trial.apply_step(step)
    await step.run_with_crash(CrashPoint.AFTER_UNDO, step.undo)
    await _wait_until_undo_settles(trial, step, before)
    after_first = await trial.snapshot()
    message = "the second undo made further changes"
    advice = explain_repeated_undo(trial.tool)
    if never_repeats_undo(trial.tool):
        await trial.try_undo_step(step)
        trial.require_same(after_first, await trial.snapshot(), message)
        return (
            "The undo was left for an operator, because the tool has `undo_idempotent=False` and no lookup."
        )
    await step.expire_in_flight()
    restoration = await trial.undo_step(step)
    trial.require_same(after_first, await trial.snapshot(), message, advice)
    if restoration.grade is not Grade.NOTHING:
        trial.require_restored(before, after_first, restoration)
    return "The second undo succeeded and changed nothing."


async def _wait_until_undo_settles(trial: ToolCheckContext, step: StepHarness, before: object) -> None:
    """Prefer snapshots to the lookup, so that a lookup that itself completes the undo is still detected."""
    if not step.compensated_at or not step.settling_seconds or trial.runtime.has_failed_verification:
        return
    until = step.compensated_at + step.settling_seconds
    if not trial.is_snapshot_restored:
        with suppress(ApplicationError):  # the second undo retries a lookup that fails
            await step.poll_lookup(stale=Applied, until=until)
        return
    while await trial.snapshot() != before and time.monotonic() < until:  # noqa: ASYNC110  (external state)
        await asyncio.sleep(POLL_SECONDS)


async def check_nothing_to_undo(trial: ToolCheckContext) -> str:
    """Undo a call that was never made, and one whose effect was removed externally."""
    trial.skip_if_no_undo()
    step = trial.new_step()
    before = await trial.snapshot()
    await step.settle()  # as a saga does; an undo without any record means that the ledger lost the step
    restoration = await trial.undo_step(step)
    if restoration.grade is not Grade.NOTHING:
        raise CheckFailed(f"the undo of a call that was never made reported {restoration.grade.value!r}")
    after = await trial.snapshot()
    trial.require_same(before, after, "the undo of a call that was never made changed something")
    if not isinstance(trial.world, _world.Removable):
        return "Tested with a call that was never made. External removal needs `World.take_away`."
    return await _verify_undo_after_removal(trial, trial.world, before)


async def _verify_undo_after_removal(trial: ToolCheckContext, world: _world.Removable, before: Any) -> str:
    step = trial.new_step()
    await trial.apply_step(step)
    created = await trial.snapshot()
    await world.take_away()
    await step.probe_lookup()
    removed = await trial.snapshot()
    _require_visible_change("take_away", created, removed)
    restoration = await trial.undo_step(step)
    after = await trial.snapshot()
    if not trial.is_same_state(before, after):
        trial.require_same(removed, after, "the effect was already gone, but the undo changed other state")
    if restoration.grade is not Grade.NOTHING:
        trial.require_restored(before, after, restoration)
    return f"Tested with a call that was never made and an externally removed effect: {restoration.grade.value!r}."


async def check_call_after_undo(trial: ToolCheckContext) -> str:
    """After the undo, run a new attempt and resume one that started earlier."""
    trial.skip_if_no_undo()
    step = trial.new_step()
    await trial.apply_step(step)
    await trial.undo_step(step)
    after_undo = await trial.snapshot()
    await _verify_late_attempt_rejected(trial, step)
    trial.require_same(after_undo, await trial.snapshot(), "a new attempt after the undo changed something")
    if trial.tool.repeats is Repeat.NEVER:
        return "A new attempt was rejected. The tool is never retried while an outcome is unknown."
    await _verify_paused_attempt_harmless(trial)
    return "A new attempt was rejected. An attempt that started before the undo left no effect."


async def _verify_late_attempt_rejected(trial: ToolCheckContext, step: StepHarness) -> None:
    try:
        await step.run_attempt()
    except ApplicationError as error:
        if error.type in ("RefusedByLedger", "SagaTakenOver"):
            return
        raise CheckFailed(f"a new attempt after the undo was not rejected: {error.message}") from error
    raise CheckFailed("a new attempt after the undo was not rejected")


async def _verify_paused_attempt_harmless(trial: ToolCheckContext) -> None:
    """Pause an attempt before its call, apply and undo the step in another, then resume the first."""
    step = trial.new_step()
    pause, running = await step.start_paused()
    try:
        await step.expire_in_flight()
        await trial.apply_step(step)
        await step.expire_in_flight()
        await trial.undo_step(step)
        after_undo = await trial.snapshot()
    finally:
        pause.resume.set()
        await asyncio.wait({running})
    running.exception()  # ignored: only the external state and the ledger matter
    if await step.get_state() is RecordState.APPLIED:
        await step.expire_in_flight()
        await trial.undo_step(step)
    trial.require_same(after_undo, await trial.snapshot(), "a call after the undo took effect undetected")


async def check_undo_detects_conflict(trial: ToolCheckContext) -> str:
    """Modify the effect externally, then undo."""
    trial.skip_if_no_undo()
    if not isinstance(trial.world, _world.SupportsExternalChange):
        raise CheckNotApplicable("Testing external changes needs `World.disturb`.")
    step = trial.new_step()
    await trial.apply_step(step)
    created = await trial.snapshot()
    await trial.world.disturb()
    await step.probe_lookup()
    modified = await trial.snapshot()
    _require_visible_change("disturb", created, modified)
    try:
        restoration = await step.undo()
    except ApplicationError as error:
        if error.type != "Conflict":
            raise CheckFailed(f"the undo failed without reporting a conflict: {error.message}") from error
    else:
        raise CheckFailed(f"the undo succeeded despite an external change: {restoration.grade}")
    if (after := await trial.snapshot()) != modified:
        diff = format_snapshot_diff(modified, after)
        raise CheckFailed(f"the undo reported a conflict but changed the state: {diff}")
    return "The undo reported a conflict and preserved the external change."


async def check_preexisting_state_kept(trial: ToolCheckContext) -> str:
    """Apply and undo a step whose requested state already exists."""
    trial.skip_if_no_undo()
    if not isinstance(trial.world, _world.SupportsPreexistingState):
        raise CheckNotApplicable("Testing pre-existing state needs `World.already`.")
    step = trial.new_step()
    await trial.world.already()
    await step.probe_lookup()
    before = await trial.snapshot()
    outcome = await step.run_and_settle()
    between = await trial.snapshot()
    advice = explain_lost_work(trial.tool, is_from_saga=False)
    _verify_changed_flag(outcome, advice, changed=between != before)
    restoration = await trial.undo_step(step)
    message = "the pre-existing state did not survive the undo"
    trial.require_same(before, await trial.snapshot(), message, advice)
    if between == before and restoration.grade is not Grade.NOTHING:
        raise CheckFailed(f"the call changed nothing, but the undo reported {restoration.grade.value!r}")
    if outcome.state is RecordState.ABSENT:
        return "The call was rejected, and the undo preserved the existing state."
    return "The state was restored." if outcome.changed else "The call and its undo were both no-ops."


def _verify_changed_flag(outcome: StepResult, advice: str, *, changed: bool) -> None:
    if outcome.state is RecordState.ABSENT and changed:
        raise CheckFailed("the call was rejected but changed the external state")
    if outcome.state is RecordState.APPLIED and outcome.changed and not changed:
        raise CheckFailed(f"the call changed nothing but reported a change. {advice}")
    if outcome.state is RecordState.APPLIED and changed and not outcome.changed:
        raise CheckFailed("the call reported no change but changed the external state")


def _require_visible_change(method: str, before: object, after: object) -> None:
    """Fail if a `World` method had no visible effect, which would make the check meaningless."""
    if before == after:
        raise CheckFailed(
            f"`World.{method}()` did not change the snapshot, so the check is inconclusive. "
            "Fix the World implementation, not the tool"
        )


def _mask_ids_in_undo_detail(restoration: Restoration, step: StepHarness, outcome: StepResult) -> str | None:
    """Return the undo's detail with run-specific values (keys, provider IDs) replaced by placeholders."""
    if restoration.detail is None:
        return None
    request = step.params.request if isinstance(step.params.request, dict) else {}
    returned = outcome.result if isinstance(outcome.result, dict) else {}
    fields = (*returned.items(), *request.items())
    identifiers = ((name, value) for name, value in fields if _is_long_enough_to_mask(value))
    names = {str(value): name.upper() for name, value in identifiers}
    names |= {step.call.undo_key: "UNDO_KEY", step.call.key: "KEY"}
    longest_first = sorted(names, key=len, reverse=True)
    pattern = re.compile(rf"(?<!\w)(?:{'|'.join(map(re.escape, longest_first))})(?!\w)")
    return pattern.sub(lambda match: names[match.group()], restoration.detail)


def _is_long_enough_to_mask(value: object) -> bool:
    return isinstance(value, str) and len(value) > 3
