"""The conformance checks. Each returns a description of what it observed, or raises `CheckFailed`."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Mapping
from typing import Any, TypeGuard

from pydantic import BaseModel, ValidationError
from pydantic_core import to_json
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind.contract._catalogue import AnyTool
from rescind.contract._grade import CertifiedGrade
from rescind.contract._models import Applied, Grade, Repeat, Request, Restoration, Result
from rescind.protocol._messages import StepAnswer
from rescind.protocol._states import RecordState
from rescind.testing._harness import Point, StoppingToolbox, TriedStep
from rescind.testing._world import Disturbed, Meaningful, Prepared, Removable, World
from rescind.worker._forward import read_activity

_NEVER_TWICE = "the tool is never called twice"


class Broken(Exception):
    """The tool failed a conformance check."""


class NotApplicable(Exception):
    """The check does not apply to the tool, or the `World` lacks a method that it needs."""


class Trial:
    """State and assertions shared by the checks of one tool. Failed assertions raise `CheckFailed`.

    Attributes:
        grade: The grade verified by `check_restored`; `unverified` until then.
        residue: What that undo left behind, with run-specific values replaced by placeholders.
    """

    def __init__(
        self, tool: AnyTool, toolbox: StoppingToolbox, world: World, request: Callable[[], Request]
    ) -> None:
        self.tool, self.toolbox, self.world = tool, toolbox, world
        self._request = request
        self.grade = CertifiedGrade.UNVERIFIED
        self.left: str | None = None

    @property
    def has_undo(self) -> bool:
        """Whether the tool can undo this request."""
        return self.tool.compensate is not None and not self.tool.stands(self._request())

    def step(self) -> TriedStep:
        """Create a step with a new key, and assert that its request survives a JSON round trip."""
        request = self._request()
        try:
            step = TriedStep(self.tool, self.toolbox, request)
        except ValidationError as error:
            raise Broken(f"the request cannot be deserialized from its own JSON: {error}") from error
        if step.call.request != request:
            raise Broken(f"the request {_CHANGED}: {_fields_differing(request, step.call.request)}")
        return step

    async def look(self) -> Any:
        """Return a snapshot of the external state."""
        return await self.world.snapshot()

    async def done(self, step: TriedStep) -> StepAnswer:
        """Run the step, and assert that it takes effect and that its result survives a JSON round trip."""
        outcome = await step.do()
        if outcome.state is not RecordState.APPLIED or not outcome.changed:
            raise Broken(
                f"the call did not take effect: it is {outcome.state.value}, {outcome.why or 'and changed nothing'}"
            )
        returned = self.toolbox.answered
        if isinstance(returned, Result):
            decoded = self.tool.result_type.model_validate_json(to_json(outcome.result))
            if decoded != returned:
                raise Broken(f"the result {_CHANGED}: {_fields_differing(returned, decoded)}")
        return outcome

    async def acted(self, step: TriedStep) -> None:
        """Run the step and crash the worker before the effect is recorded."""
        if not await step.dies(Point.ACTED, step.attempts):
            raise Broken("the call ended without an effect to record")

    async def undone(self, step: TriedStep) -> Restoration:
        """Undo the step, and assert that it does not get stuck."""
        try:
            return await step.undo()
        except ApplicationError as error:
            raise Broken(f"the undo failed: {error.message}") from error

    def same(self, expected: Any, actual: Any) -> bool:
        """Return whether two snapshots are equal, or equivalent if the tool's undo is not exact."""
        if expected == actual:
            return True
        if self.grade is CertifiedGrade.EXACT or not isinstance(self.world, Meaningful):
            return False
        return bool(self.world.meaning(expected) == self.world.meaning(actual))

    def require_same(self, expected: Any, actual: Any, message: str) -> None:
        """Fail with `message` unless the snapshots match."""
        if not self.same(expected, actual):
            raise Broken(f"{message}: {differing(expected, actual)}")

    def require_restored(self, before: Any, after: Any, restoration: Restoration) -> None:
        """Verify the reported grade, unless `check_restored` has already failed."""
        if self.grade is not CertifiedGrade.UNVERIFIED:
            self.verify(before, after, restoration)

    def verify(self, before: Any, after: Any, restoration: Restoration) -> CertifiedGrade:
        """Return the reported grade if the snapshots confirm it, or the observed grade if none was reported."""
        match restoration.grade:
            case Grade.EXACT | Grade.UNVERIFIED if before == after:
                return CertifiedGrade.EXACT
            case Grade.EQUIVALENT | Grade.UNVERIFIED if before == after or self._means(before, after):
                return CertifiedGrade.EQUIVALENT
            case Grade.RESIDUE if before != after and restoration.detail:
                return CertifiedGrade.RESIDUE
            case Grade.NOTHING:
                raise Broken("the undo reported nothing to undo, but the call had taken effect")
            case Grade.RESIDUE:
                raise Broken(
                    "the undo reported residue, but "
                    + ("did not describe it" if before != after else "the snapshot shows none")
                )
            case grade:
                raise Broken(
                    f"the undo reported {grade.value!r}, but the external state {_verdict(self, grade)}: "
                    f"{differing(before, after)}"
                )

    def _means(self, before: Any, after: Any) -> bool:
        world = self.world
        return isinstance(world, Meaningful) and bool(world.meaning(before) == world.meaning(after))


async def found(trial: Trial) -> str:
    """Run the lookup before the call, after the call and after the undo."""
    if trial.tool.lookup is None:
        raise NotApplicable("The tool has no lookup, so a call whose response is lost is in doubt.")
    step = trial.step()
    if isinstance(await step.look_up(), Applied):
        raise Broken("the lookup finds a call that was never made")
    applied = await trial.done(step)
    match await step.look_up():
        case Applied(result=result, partial=False):
            looked_up = result.model_dump(mode="json")
        case outcome:
            raise Broken(f"the call was made, but the lookup returned {outcome!r}")
    if looked_up != applied.result:
        raise Broken(f"the lookup's result differs from the call's: {differing(applied.result, looked_up)}")
    if await _tidy(trial, step) and isinstance(await step.look_up(), Applied):
        raise Broken(
            "the lookup still finds the call after its undo. After a lost response, this counts as a second effect "
            "that cannot be undone. Make the lookup distinguish cancelled effects from active ones"
        )
    return "The lookup found nothing before the call and the same result after it."


async def one_effect(trial: Trial) -> str:
    """Crash before the effect is recorded, then retry."""
    step, before = trial.step(), await trial.look()
    await trial.acted(step)
    after_first = await trial.look()
    if after_first == before:
        raise Broken("the snapshot shows no effect of the call")
    outcome = await step.do()
    trial.require_same(after_first, await trial.look(), "the second attempt took effect too")
    if trial.tool.repeats is Repeat.NEVER:
        if trial.tool.undo_if_unsure:
            await _tidy(trial, step)
        return f"The second attempt was rejected: {_NEVER_TWICE}."
    if outcome.state is not RecordState.APPLIED:
        raise Broken(
            f"the effect exists, but the second attempt ended as {outcome.state.value}: {outcome.why}"
        )
    await _tidy(trial, step)
    if trial.tool.repeats is Repeat.DEDUPLICATED:
        return "The provider deduplicated the second attempt by its idempotency key."
    return "The lookup found the effect, so the second attempt sent nothing."


async def crash_before(trial: Trial) -> str:
    """Crash after recording the attempt, and after storing the before-image; then retry or settle."""
    for point in (Point.BEGUN, Point.REMEMBERED):
        for settled in (False, True):
            before, step = await trial.look(), trial.step()
            if not await step.dies(point, step.attempt):
                await _tidy(trial, step)
                break  # the tool stores no before-image
            if await trial.look() != before:
                raise Broken("the worker crashed before the call, but the external state changed")
            await (_settled_unmade(trial, step, before) if settled else _tried_again(trial, step, before))
    if trial.tool.repeats is Repeat.NEVER and not trial.tool.undo_if_unsure:
        return f"The step was in doubt both times because {_NEVER_TWICE}. Nothing changed."
    return "When retried, the step took effect once and was undone. When settled instead, it changed nothing."


async def _tried_again(trial: Trial, step: TriedStep, before: object) -> None:
    outcome = await step.do()
    if trial.tool.repeats is Repeat.NEVER:
        await _require_no_effect(outcome.state, trial, step)
        trial.require_same(before, await trial.look(), "a tool that must never repeat was retried")
        return
    if outcome.state is not RecordState.APPLIED or await trial.look() == before:
        raise Broken(f"the next attempt ended as {outcome.state.value} without an effect: {outcome.why}")
    if trial.has_undo:
        restoration = await trial.undone(step)
        trial.require_restored(before, await trial.look(), restoration)


async def _settled_unmade(trial: Trial, step: TriedStep, before: object) -> None:
    outcome = await step.settle()
    await _require_no_effect(outcome.state, trial, step)
    if outcome.state is RecordState.ABSENT and trial.has_undo:
        restoration = await trial.undone(step)
        if restoration.grade is not Grade.NOTHING:
            raise Broken(f"no call was made, but the undo reported {restoration.grade.value!r}")
    trial.require_same(before, await trial.look(), "no call was made, but the state changed")


async def _require_no_effect(state: RecordState, trial: Trial, step: TriedStep) -> None:
    if state is RecordState.APPLIED and trial.tool.undo_if_unsure:
        await trial.undone(step)
    elif state is RecordState.APPLIED:
        raise Broken("no call was made, but the step was recorded as applied")
    if state is RecordState.IN_DOUBT and trial.tool.lookup and trial.tool.repeats is not Repeat.NEVER:
        raise Broken("no call was made, but the lookup was inconclusive")


async def crash_after(trial: Trial) -> str:
    """Crash before the effect is recorded, then settle and undo."""
    step, before = trial.step(), await trial.look()
    await trial.acted(step)
    if (after := await trial.look()) == before:
        raise Broken("the snapshot shows no effect of the call")
    outcome = await step.settle()
    match outcome.state:
        case RecordState.APPLIED:
            return await _found_and_undone(trial, step, before)
        case RecordState.IN_DOUBT:
            trial.require_same(after, await trial.look(), "settling an in-doubt step changed the state")
            reason = "the tool has no lookup" if trial.tool.lookup is None else "the lookup was inconclusive"
            return f"The step is in doubt because {reason}. The effect was left for an operator."
        case state:
            raise Broken(f"the effect exists, but the step was settled as {state.value}")


async def _found_and_undone(trial: Trial, step: TriedStep, before: object) -> str:
    if not trial.has_undo:
        return "The effect was found."
    restoration = await trial.undone(step)
    if restoration.grade is Grade.NOTHING:
        raise Broken("the effect was found, but the undo reported nothing to undo")
    trial.require_restored(before, await trial.look(), restoration)
    if trial.tool.lookup is None:
        return "The outcome was unknown, so the step was undone as a precaution."
    return "The lookup found the effect, and it was undone."


async def read_only(trial: Trial) -> str:
    """Compare snapshots before and after a read-only call."""
    if not trial.tool.read_only:
        raise NotApplicable("The tool is not read-only.")
    before = await trial.look()
    try:
        await ActivityEnvironment().run(read_activity(trial.tool, trial.toolbox), trial.step().order)
    except ApplicationError as error:
        raise Broken(f"the call failed: {error}") from error
    if (after := await trial.look()) != before:
        raise Broken(f"the tool is read-only, but the external state changed: {differing(before, after)}")
    return "Nothing was changed."


async def _tidy(trial: Trial, step: TriedStep) -> bool:
    """Try to undo a check's effect, in case the `World` has no `reset`. Return whether the undo succeeded."""
    if not trial.has_undo:
        return False
    await step.land()
    try:
        await step.undo()
    except ApplicationError:
        return False  # the undo checks report this failure
    return True


_CHANGED = "changes when serialized to JSON, the form that the workflow, ledger and undo receive"
_SHOWN = 300


def _verdict(trial: Trial, grade: Grade) -> str:
    if grade is Grade.EQUIVALENT and not isinstance(trial.world, Meaningful):
        return "differs; implement `World.meaning(snapshot)` to ignore irrelevant differences"
    return "was not restored"


def _fields_differing(before: BaseModel, after: BaseModel) -> str:
    return differing(dict(before), dict(after))


def differing(before: object, after: object) -> str:
    """Summarize the differences between two snapshots."""
    if _is_mapping(before) and _is_mapping(after):
        keys = [key for key in {**before, **after} if before.get(key) != after.get(key)]
        return "; ".join(f"{key}: {differing(before.get(key), after.get(key))}" for key in keys)[:_SHOWN]
    return f"{str(before)[:_SHOWN]} became {str(after)[:_SHOWN]}"


def _is_mapping(value: object) -> TypeGuard[Mapping[Any, Any]]:
    return isinstance(value, Mapping)


async def restored(trial: Trial) -> str:
    """Apply and undo a step, then verify the reported grade."""
    _require_undo(trial)
    step, before = trial.step(), await trial.look()
    outcome = await trial.done(step)
    if await trial.look() == before:
        raise Broken(
            "the call reported a change, but the snapshot is the same. Either the tool's result is wrong or "
            "the snapshot omits the state that the tool changes"
        )
    restoration = await trial.undone(step)
    trial.grade = trial.verify(before, await trial.look(), restoration)
    trial.left = _in_general(restoration, step, outcome)
    if restoration.grade is Grade.UNVERIFIED:
        return f"The undo does not verify its result. The observed grade is {trial.grade.value!r}."
    return f"The undo reported {restoration.grade.value!r}, and the snapshots confirm it."


async def undone_twice(trial: Trial) -> str:
    """Crash before the undo is recorded, then undo again."""
    _require_undo(trial)
    step, before = trial.step(), await trial.look()
    await trial.done(step)
    await step.dies(Point.UNDONE, step.undo)
    after_first = await trial.look()
    await step.land()
    restoration = await trial.undone(step)
    trial.require_same(after_first, await trial.look(), "the second undo made further changes")
    if restoration.grade is not Grade.NOTHING:
        trial.require_restored(before, after_first, restoration)
    return "The second undo succeeded and changed nothing."


async def nothing_to_undo(trial: Trial) -> str:
    """Undo a call that was never made, and one whose effect was removed externally."""
    _require_undo(trial)
    before = await trial.look()
    restoration = await trial.undone(trial.step())
    if restoration.grade is not Grade.NOTHING:
        raise Broken(f"the undo of a call that was never made reported {restoration.grade.value!r}")
    trial.require_same(before, await trial.look(), "the undo of a call that was never made changed something")
    if not isinstance(trial.world, Removable):
        return "Tested with a call that was never made. External removal needs `World.take_away`."
    return await _taken_away(trial, trial.world, before)


async def _taken_away(trial: Trial, world: Removable, before: Any) -> str:
    step = trial.step()
    await trial.done(step)
    created = await trial.look()
    await world.take_away()
    removed = await trial.look()
    _require_evidence("take_away", created, removed)
    restoration = await trial.undone(step)
    after = await trial.look()
    if not trial.same(before, after):
        trial.require_same(removed, after, "the effect was already gone, but the undo changed other state")
    if restoration.grade is not Grade.NOTHING:
        trial.require_restored(before, after, restoration)
    return f"Tested with a call that was never made and an externally removed effect: {restoration.grade.value!r}."


async def late_call(trial: Trial) -> str:
    """After the undo, run a new attempt and resume one that started earlier."""
    _require_undo(trial)
    step = trial.step()
    await trial.done(step)
    await trial.undone(step)
    after_undo = await trial.look()
    await _expect_refusal(trial, step)
    trial.require_same(after_undo, await trial.look(), "a new attempt after the undo changed something")
    if trial.tool.repeats is Repeat.NEVER:
        return "A new attempt was rejected. The tool is never retried while an outcome is unknown."
    await _expect_harmless(trial)
    return "A new attempt was rejected. An attempt that started before the undo left no effect."


async def _expect_refusal(trial: Trial, step: TriedStep) -> None:
    try:
        await step.attempt()
    except ApplicationError as error:
        if error.type in ("RefusedByLedger", "SagaTakenOver"):
            return
        raise Broken(f"a new attempt after the undo was not rejected: {error.message}") from error
    raise Broken("a new attempt after the undo was not rejected")


async def _expect_harmless(trial: Trial) -> None:
    """Pause an attempt before its call, apply and undo the step in another, then resume the first."""
    step = trial.step()
    pause, running = await step.paused()
    try:
        await step.land()
        await trial.done(step)
        await step.land()
        await trial.undone(step)
        after_undo = await trial.look()
    finally:
        pause.go_on.set()
        await asyncio.wait({running})
    running.exception()  # ignored: only the external state and the ledger matter
    if await step.state() is RecordState.APPLIED:
        await step.land()
        await trial.undone(step)
    trial.require_same(after_undo, await trial.look(), "a call after the undo took effect undetected")


async def conflict(trial: Trial) -> str:
    """Modify the effect externally, then undo."""
    _require_undo(trial)
    if not isinstance(trial.world, Disturbed):
        raise NotApplicable("Testing external changes needs `World.disturb`.")
    step = trial.step()
    await trial.done(step)
    created = await trial.look()
    await trial.world.disturb()
    modified = await trial.look()
    _require_evidence("disturb", created, modified)
    try:
        restoration = await step.undo()
    except ApplicationError as error:
        if error.type != "Conflict":
            raise Broken(f"the undo failed without reporting a conflict: {error.message}") from error
    else:
        raise Broken(f"the undo succeeded despite an external change: {restoration.grade}")
    if (after := await trial.look()) != modified:
        raise Broken(f"the undo reported a conflict but changed the state: {differing(modified, after)}")
    return "The undo reported a conflict and preserved the external change."


async def no_op(trial: Trial) -> str:
    """Apply and undo a step whose requested state already exists."""
    _require_undo(trial)
    if not isinstance(trial.world, Prepared):
        raise NotApplicable("Testing pre-existing state needs `World.already`.")
    step = trial.step()
    await trial.world.already()
    before = await trial.look()
    outcome = await step.do()
    between = await trial.look()
    _require_honest(outcome, changed=between != before)
    restoration = await trial.undone(step)
    trial.require_same(before, await trial.look(), "the pre-existing state did not survive the undo")
    if between == before and restoration.grade is not Grade.NOTHING:
        raise Broken(f"the call changed nothing, but the undo reported {restoration.grade.value!r}")
    if outcome.state is RecordState.ABSENT:
        return "The call was rejected, and the undo preserved the existing state."
    return "The state was restored." if outcome.changed else "The call and its undo were both no-ops."


def _require_honest(outcome: StepAnswer, *, changed: bool) -> None:
    if outcome.state is RecordState.ABSENT and changed:
        raise Broken("the call was rejected but changed the external state")
    if outcome.state is RecordState.APPLIED and outcome.changed and not changed:
        raise Broken("the call changed nothing but reported a change")
    if outcome.state is RecordState.APPLIED and changed and not outcome.changed:
        raise Broken("the call reported no change but changed the external state")


def _require_evidence(method: str, before: object, after: object) -> None:
    """Fail if a `World` method had no visible effect, which would make the check meaningless."""
    if before == after:
        raise Broken(
            f"`World.{method}()` did not change the snapshot, so the check is inconclusive. "
            "Fix the World implementation, not the tool"
        )


def _require_undo(trial: Trial) -> None:
    if not trial.has_undo:
        raise NotApplicable("The tool has no undo.")


def _in_general(restoration: Restoration, step: TriedStep, outcome: StepAnswer) -> str | None:
    """Return the undo's detail with run-specific values (keys, provider IDs) replaced by placeholders."""
    if restoration.detail is None:
        return None
    request = step.order.request if isinstance(step.order.request, dict) else {}
    returned = outcome.result if isinstance(outcome.result, dict) else {}
    identifiers = (
        (name, value) for name, value in (*returned.items(), *request.items()) if _is_telling(value)
    )
    names = {str(value): name.upper() for name, value in identifiers}
    names |= {step.call.undo_key: "UNDO_KEY", step.call.key: "KEY"}
    longest_first = sorted(names, key=len, reverse=True)
    pattern = re.compile(rf"(?<!\w)(?:{'|'.join(map(re.escape, longest_first))})(?!\w)")
    return pattern.sub(lambda match: names[match.group()], restoration.detail)


def _is_telling(value: object) -> bool:
    return isinstance(value, str) and len(value) > 3
