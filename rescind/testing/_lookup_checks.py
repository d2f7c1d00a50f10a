"""The conformance checks of a tool's lookup."""

import time
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio.exceptions import ApplicationError

from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._models import Absent, Applied, Unknown, find_response_only_names
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime._runtime import LookupResult
from rescind.testing import _world
from rescind.testing._advice import explain_missed_effect, explain_pending_effect
from rescind.testing._check_context import (
    CheckFailed,
    CheckNotApplicable,
    ToolCheckContext,
    format_snapshot_diff,
    is_mapping,
)
from rescind.testing._harness import StepHarness

_GRACE_SECONDS = 5.0
"""How long a lookup is polled beyond its declared delay, to tell one that lags from one that is wrong."""

_PENDING_CALL_SECONDS = 6.0
"""How much longer than a confirmed call a pending one may poll. Some tools send nothing with less time left."""


async def check_lookup(trial: ToolCheckContext) -> str:
    """Run the lookup before the call, after the call and after the undo, and measure how long it lags."""
    if trial.tool.lookup is None:
        raise CheckNotApplicable("The tool has no lookup, so a call whose response is lost is in doubt.")
    step = trial.new_step()
    lags = list[str]()
    if isinstance(await step.look_up(), Applied):
        raise CheckFailed("the lookup finds a call that was never made")
    started = time.monotonic()
    applied = await trial.apply_step(step)
    call_seconds = time.monotonic() - started
    match await _wait_until_found(step, lags):
        case Applied(result=result, partial=False):
            observed = _compare_results(trial.tool, applied.result, result.model_dump(mode="json"))
        case Unknown() if trial.tool.absence_only_lookup:
            observed = "was inconclusive after it, as the tool declares"
        case Absent() as outcome:
            advice = explain_missed_effect(trial.tool)
            raise CheckFailed(f"the call was made, but the lookup returned {outcome!r}. {advice}")
        case outcome:
            raise CheckFailed(f"the call was made, but the lookup returned {outcome!r}")
    await step.probe_lookup()
    await trial.try_undo_step(step)
    if step.compensated_at and not await _wait_until_gone(step, step.compensated_at, lags):
        raise CheckFailed(
            "the lookup still finds the call after its undo. After a lost response, this counts as a second effect "
            "that cannot be undone. Make the lookup distinguish cancelled effects from active ones, or declare a "
            "longer `verify_within` if the provider needs more time"
        )
    await step.probe_lookup()
    trial.lookup_lags = lags
    summary = f"The lookup found nothing before the call and {observed}."
    if isinstance(trial.world, _world.SupportsPendingEffect):
        await _check_pending_effect(trial, trial.world, call_seconds)
        return f"{summary} It agreed with the call about a pending effect."
    return summary


async def _check_pending_effect(
    trial: ToolCheckContext, world: _world.SupportsPendingEffect, call_seconds: float
) -> None:
    """Assert that the lookup reports a pending effect as finished only if the call does, and that it can be undone."""
    await trial.reset()
    step = trial.new_step()
    before = await trial.snapshot()
    step.call_timeout = min(trial.tool.timeout, timedelta(seconds=_PENDING_CALL_SECONDS + call_seconds))
    async with _world.enter_block(world.keep_pending()):
        with suppress(ApplicationError):
            await step.run_attempt()
    if await trial.snapshot() == before:
        raise CheckFailed(
            "in `World.keep_pending()` the call changed nothing, so the check is inconclusive. Make the snapshot show "
            "pending effects"
        )
    found = await _wait_until_found(step, [])
    is_finished = isinstance(found, Applied) and not found.partial
    if step.called_at and not (is_finished or isinstance(found, Unknown)):
        raise CheckFailed(
            f"the call returned while its effect was pending, but the lookup returned {found!r}, so the step would "
            "fail after a lost response. Make the lookup return the call's result"
        )
    if not step.called_at and (is_finished or isinstance(found, Absent)):
        verdict = (
            "finished, so the saga would continue" if is_finished else "absent, so it would never be undone"
        )
        raise CheckFailed(f"the lookup reports a pending effect as {verdict}. {explain_pending_effect()}")
    if (await step.settle()).state is RecordState.APPLIED and trial.has_undo:
        try:
            restoration = await trial.undo_step(step)
            trial.require_restored(before, await trial.snapshot(), restoration)
        except CheckFailed as error:
            raise CheckFailed(f"for a pending effect, {error}. Make the compensation cancel it") from error


async def _wait_until_found(step: StepHarness, lags: list[str]) -> LookupResult:
    """Return the lookup's first result other than `Absent`. Add to `lags` if it came later than declared."""
    called_at = step.called_at or time.monotonic()
    declared = step.tool.provider_delay.total_seconds()
    if watch := step.runtime.lookup_watch:
        watch.is_polling = True  # a snapshot would give the provider time to catch up
    result, stale_at = await step.poll_lookup(stale=Absent, until=called_at + declared + _GRACE_SECONDS)
    if stale_at and stale_at > called_at + declared:
        delay = _describe_delay("max_provider_delay", declared)
        lags.append(
            f"{get_step_kind(step.tool).adapt_advice(step.tool, delay)}: the lookup needed "
            f"{time.monotonic() - called_at:.1f} s to find the call, so after a lost response the call would be "
            "repeated or its effect left behind. Declare the provider's longest delay, or read consistently"
        )
    return result


async def _wait_until_gone(step: StepHarness, compensated_at: float, lags: list[str]) -> bool:
    """Return whether the lookup stops finding the effect. Add to `lags` if it does so later than declared."""
    # The undo of an `undoable` activity has already waited for as long as its default allows.
    tool = step.tool
    declared = (tool.late_for if tool.verify_within is None else tool.verify_within).total_seconds()
    until = compensated_at + _GRACE_SECONDS + (0 if step.runtime.has_failed_verification else declared)
    result, stale_at = await step.poll_lookup(stale=Applied, until=until)
    if stale_at and stale_at > compensated_at + declared:
        lags.append(
            f"{_describe_delay('verify_within', declared)}: the lookup found the effect for "
            f"{time.monotonic() - compensated_at:.1f} s after the compensation returned. Declare the longest time "
            "that the provider needs to complete an undo"
        )
    step.runtime.has_failed_verification |= isinstance(result, Applied)
    return not isinstance(result, Applied)


def _describe_delay(option: str, declared: float) -> str:
    return f"`{option}` of {declared:g} s is too short" if declared else f"`{option}` is missing"


def _compare_results(tool: AnyTool, returned: Any, looked_up: dict[str, Any]) -> str:
    """Assert that the lookup recovered the call's result, except for fields that only the response has."""
    excluded = find_response_only_names(tool.result_type)
    if excluded and is_mapping(returned):
        returned, looked_up = (
            {name: value for name, value in result.items() if name not in excluded}
            for result in (returned, looked_up)
        )
    if looked_up != returned:
        diff = format_snapshot_diff(returned, looked_up)
        raise CheckFailed(f"the lookup's result differs from the call's: {diff}")
    exception = f", except for {', '.join(sorted(excluded))}" if excluded else ""
    return f"the same result after it{exception}"


async def check_lookup_lag(trial: ToolCheckContext) -> str:
    """Compare the delays that `check_lookup` measured with the declared ones."""
    _skip_if_no_lookup(trial)
    if trial.lookup_lags is None:
        raise CheckNotApplicable("Not checked: the lookup failed the previous check.")
    if trial.lookup_lags:
        raise CheckFailed(". ".join(trial.lookup_lags))
    return "The lookup did not lag for longer than declared."


async def check_lookup_only_reads(trial: ToolCheckContext) -> str:
    """Run the lookup after a partial call, and report what any lookup of the checks has changed."""
    _skip_if_no_lookup(trial)
    _require_no_lookup_changes(trial)
    if not isinstance(trial.world, _world.SupportsInterruption):
        return "No lookup changed anything. A partial call needs `World.interrupt`."
    step = trial.new_step()
    before = await trial.snapshot()
    await trial.world.interrupt()
    with suppress(ApplicationError):
        await step.run_attempt()
    if step.called_at or await trial.snapshot() == before:
        raise CheckFailed(
            "after `World.interrupt()` the call did not fail with part of its work done, so the check is "
            "inconclusive. Fix the World implementation, or make the call raise if a write fails"
        )
    await step.probe_lookup()
    outcome = await step.settle()
    _require_no_lookup_changes(trial)
    if outcome.state is RecordState.ABSENT:
        message = "the step was recorded as having no effect, but part of its work remains"
        advice = "Make the lookup return `Applied(result=..., partial=True)` for it"
        trial.require_same(before, await trial.snapshot(), message, advice)
    await trial.try_undo_step(step)
    _require_no_lookup_changes(trial)
    return "No lookup changed anything, including after a partial call."


def _require_no_lookup_changes(trial: ToolCheckContext) -> None:
    if (watch := trial.runtime.lookup_watch) and watch.changes:
        raise CheckFailed(
            f"the lookup changed the external state: {format_snapshot_diff(*watch.changes[0])}. Previews run it "
            "too, so it must only read. Report partial work with `Applied(result=..., partial=True)`, and let the "
            "retry complete it or the compensation remove it"
        )


def _skip_if_no_lookup(trial: ToolCheckContext) -> None:
    if trial.tool.lookup is None:
        raise CheckNotApplicable("The tool has no lookup.")
