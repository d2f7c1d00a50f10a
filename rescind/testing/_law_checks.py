"""Tries the laws on a tool, one by one."""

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
from rescind.testing._laws import Broken, NotApplicable
from rescind.testing._world import Disturbed, Meaningful, Prepared, Removable, World
from rescind.worker._forward import read_activity

_NEVER_TWICE = "it is never called twice"


class Trial:
    """One tool, its world, and what is known of its undo so far.

    Attributes:
        grade: The grade to which the plain undo was seen to restore; `unverified` until then.
        left: What that undo says is left, without what differs from run to run.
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
        """Whether such a call is undone."""
        return self.tool.compensate is not None and not self.tool.stands(self._request())

    def step(self) -> TriedStep:
        """A fresh call of the tool.

        Raises:
            Broken: The tool would be asked for something else than what was ordered.
        """
        request = self._request()
        try:
            step = TriedStep(self.tool, self.toolbox, request)
        except ValidationError as error:
            raise Broken(f"its request can't be read from the JSON in which it travels: {error}") from error
        if step.call.request != request:
            raise Broken(f"its request {_CHANGED}: {_fields_differing(request, step.call.request)}")
        return step

    async def look(self) -> Any:
        """The world as it is."""
        return await self.world.snapshot()

    async def done(self, step: TriedStep) -> StepAnswer:
        """Make the call.

        Raises:
            Broken: It did not take effect.
        """
        answer = await step.do()
        if answer.state is not RecordState.APPLIED or not answer.changed:
            raise Broken(
                f"the call did not take effect: it is {answer.state.value}, {answer.why or 'and changed nothing'}"
            )
        answered = self.toolbox.answered
        if isinstance(answered, Result):
            read = self.tool.result_type.model_validate_json(to_json(answer.result))
            if read != answered:
                raise Broken(f"its result {_CHANGED}: {_fields_differing(answered, read)}")
        return answer

    async def acted(self, step: TriedStep) -> None:
        """Make the call, and let the worker die before that is reported.

        Raises:
            Broken: It did not take effect.
        """
        if not await step.dies(Point.ACTED, step.attempts):
            raise Broken("the call ended without an effect that it could report")

    async def undone(self, step: TriedStep) -> Restoration:
        """Undo the call.

        Raises:
            Broken: It is stuck.
        """
        try:
            return await step.undo()
        except ApplicationError as error:
            raise Broken(f"it could not be undone: {error.message}") from error

    def same(self, one: Any, other: Any) -> bool:
        """Whether two looks are equal, or mean the same where the tool claims no more."""
        if one == other:
            return True
        if self.grade is CertifiedGrade.EXACT or not isinstance(self.world, Meaningful):
            return False
        return bool(self.world.meaning(one) == self.world.meaning(other))

    def require_same(self, one: Any, other: Any, otherwise: str) -> None:
        """Compare two looks.

        Raises:
            Broken: They differ.
        """
        if not self.same(one, other):
            raise Broken(f"{otherwise}: {differing(one, other)}")

    def require_restored(self, before: Any, after: Any, restoration: Restoration) -> None:
        """Compare with the grade that was claimed; not where the plain undo has failed to keep it already.

        Raises:
            Broken: The world is not as claimed.
        """
        if self.grade is not CertifiedGrade.UNVERIFIED:
            self.verify(before, after, restoration)

    def verify(self, before: Any, after: Any, restoration: Restoration) -> CertifiedGrade:
        """The grade that was claimed, if the world bears it out; the one that is seen where none was claimed.

        Raises:
            Broken: It does not.
        """
        match restoration.grade:
            case Grade.EXACT | Grade.UNVERIFIED if before == after:
                return CertifiedGrade.EXACT
            case Grade.EQUIVALENT | Grade.UNVERIFIED if before == after or self._means(before, after):
                return CertifiedGrade.EQUIVALENT
            case Grade.RESIDUE if before != after and restoration.detail:
                return CertifiedGrade.RESIDUE
            case Grade.NOTHING:
                raise Broken("the undo says that there was nothing to undo, and the call had taken effect")
            case Grade.RESIDUE:
                raise Broken(
                    "the undo says that something is left, and "
                    + ("not what" if before != after else "the world does not show it")
                )
            case grade:
                raise Broken(
                    f"the undo says {grade.value!r}, and the world {_verdict(self, grade)}: "
                    f"{differing(before, after)}"
                )

    def _means(self, before: Any, after: Any) -> bool:
        world = self.world
        return isinstance(world, Meaningful) and bool(world.meaning(before) == world.meaning(after))


async def found(trial: Trial) -> str:
    """Ask for a call that was not made yet, make it, and ask again."""
    if trial.tool.lookup is None:
        raise NotApplicable("It has no lookup: a call whose answer is lost is in doubt.")
    step = trial.step()
    if isinstance(await step.look_up(), Applied):
        raise Broken("the lookup finds a call that was never made")
    done = await trial.done(step)
    match await step.look_up():
        case Applied(result=result, partial=False):
            seen = result.model_dump(mode="json")
        case answer:
            raise Broken(f"the call was made, and the lookup says: {answer!r}")
    if seen != done.result:
        raise Broken(f"the lookup's result is not that of the call: {differing(done.result, seen)}")
    if await _tidy(trial, step) and isinstance(await step.look_up(), Applied):
        raise Broken(
            "the call was undone, and the lookup still finds it. After a lost reply that is taken for a second effect, "
            "which no undo takes back: let it tell what is cancelled from what stands"
        )
    return "It was found, with the same result; before the call it was not."


async def one_effect(trial: Trial) -> str:
    """Act, die before that is reported, and let another attempt come."""
    step, before = trial.step(), await trial.look()
    await trial.acted(step)
    once = await trial.look()
    if once == before:
        raise Broken("the call took no effect that the snapshot shows")
    answer = await step.do()
    trial.require_same(once, await trial.look(), "the second attempt took effect too")
    if trial.tool.repeats is Repeat.NEVER:
        if trial.tool.undo_if_unsure:
            await _tidy(trial, step)
        return f"The second attempt was refused: {_NEVER_TWICE}."
    if answer.state is not RecordState.APPLIED:
        raise Broken(
            f"the effect is there, and the second attempt ended as {answer.state.value}: {answer.why}"
        )
    await _tidy(trial, step)
    if trial.tool.repeats is Repeat.DEDUPLICATED:
        return "The second attempt was made, and the provider knew its key."
    return "The lookup was asked before the second attempt, and nothing was sent."


async def crash_before(trial: Trial) -> str:
    """Die after the call is on record, and after the before-image is; then try again, or settle."""
    for point in (Point.BEGUN, Point.REMEMBERED):
        for settled in (False, True):
            before, step = await trial.look(), trial.step()
            if not await step.dies(point, step.attempt):
                await _tidy(trial, step)
                break  # it remembers nothing
            if await trial.look() != before:
                raise Broken("the worker died before the call, and something is changed")
            await (_settled_unmade(trial, step, before) if settled else _tried_again(trial, step, before))
    if trial.tool.repeats is Repeat.NEVER and not trial.tool.undo_if_unsure:
        return f"It was in doubt both times, since {_NEVER_TWICE}; nothing was changed."
    return "Tried again it took effect once and was undone; given up it was settled, and nothing was changed."


async def _tried_again(trial: Trial, step: TriedStep, before: object) -> None:
    answer = await step.do()
    if trial.tool.repeats is Repeat.NEVER:
        await _require_no_effect(answer.state, trial, step)
        trial.require_same(before, await trial.look(), "it is never called twice, and it was")
        return
    if answer.state is not RecordState.APPLIED or await trial.look() == before:
        raise Broken(f"the next attempt ended as {answer.state.value} without an effect: {answer.why}")
    if trial.has_undo:
        restoration = await trial.undone(step)
        trial.require_restored(before, await trial.look(), restoration)


async def _settled_unmade(trial: Trial, step: TriedStep, before: object) -> None:
    answer = await step.settle()
    await _require_no_effect(answer.state, trial, step)
    if answer.state is RecordState.ABSENT and trial.has_undo:
        restoration = await trial.undone(step)
        if restoration.grade is not Grade.NOTHING:
            raise Broken(f"nothing was called, and the undo says {restoration.grade.value!r}")
    trial.require_same(before, await trial.look(), "nothing was called, and something is changed")


async def _require_no_effect(state: RecordState, trial: Trial, step: TriedStep) -> None:
    if state is RecordState.APPLIED and trial.tool.undo_if_unsure:
        await trial.undone(step)
    elif state is RecordState.APPLIED:
        raise Broken("nothing was called, and it is taken for an effect")
    if state is RecordState.IN_DOUBT and trial.tool.lookup and trial.tool.repeats is not Repeat.NEVER:
        raise Broken("nothing was called, and the lookup can't tell")


async def crash_after(trial: Trial) -> str:
    """Die between the effect and its report, settle, and undo."""
    step, before = trial.step(), await trial.look()
    await trial.acted(step)
    if (after := await trial.look()) == before:
        raise Broken("the call took no effect that the snapshot shows")
    answer = await step.settle()
    match answer.state:
        case RecordState.APPLIED:
            return await _found_and_undone(trial, step, before)
        case RecordState.IN_DOUBT:
            trial.require_same(after, await trial.look(), "it is in doubt, and something more is changed")
            why = "it has no lookup" if trial.tool.lookup is None else "the lookup can't tell"
            return f"It is in doubt, since {why}: a person is asked, and nothing was touched."
        case state:
            raise Broken(f"the effect is there, and it was settled as {state.value}")


async def _found_and_undone(trial: Trial, step: TriedStep, before: object) -> str:
    if not trial.has_undo:
        return "It was found."
    restoration = await trial.undone(step)
    if restoration.grade is Grade.NOTHING:
        raise Broken("the effect was found, and the undo says that there was nothing")
    trial.require_restored(before, await trial.look(), restoration)
    if trial.tool.lookup is None:
        return "Nobody could tell, and it was undone to be safe."
    return "It was found by the lookup and undone, as an effect that was reported."


async def read_only(trial: Trial) -> str:
    """Read, and look whether anything is changed."""
    if not trial.tool.read_only:
        raise NotApplicable("It writes.")
    before = await trial.look()
    try:
        await ActivityEnvironment().run(read_activity(trial.tool, trial.toolbox), trial.step().order)
    except ApplicationError as error:
        raise Broken(f"it failed: {error}") from error
    if (after := await trial.look()) != before:
        raise Broken(f"it only reads, and something is changed: {differing(before, after)}")
    return "Nothing was changed."


async def _tidy(trial: Trial, step: TriedStep) -> bool:
    """Take back what a law has made and does not judge, for worlds that are not put back to their beginning."""
    if not trial.has_undo:
        return False
    await step.land()
    try:
        await step.undo()
    except ApplicationError:
        return False  # the laws about undoing say what is wrong with it
    return True


_CHANGED = (
    "is another one once it has travelled as JSON, in which the workflow, the ledger and the undo read it"
)


_SHOWN = 300
"""Characters of a difference that is shown."""


def _verdict(trial: Trial, grade: Grade) -> str:
    if grade is Grade.EQUIVALENT and not isinstance(trial.world, Meaningful):
        return "is not equal; give it a `meaning(snapshot)` that leaves out what nobody depends on"
    return "is not as it was before"


def _fields_differing(before: BaseModel, after: BaseModel) -> str:
    return differing(dict(before), dict(after))


def differing(before: object, after: object) -> str:
    """Where two snapshots differ, in a few words."""
    if _is_mapping(before) and _is_mapping(after):
        keys = [key for key in {**before, **after} if before.get(key) != after.get(key)]
        return "; ".join(f"{key}: {differing(before.get(key), after.get(key))}" for key in keys)[:_SHOWN]
    return f"{str(before)[:_SHOWN]} became {str(after)[:_SHOWN]}"


def _is_mapping(value: object) -> TypeGuard[Mapping[Any, Any]]:
    return isinstance(value, Mapping)


_GONE = frozenset({RecordState.UNDONE, RecordState.ABSENT})


async def restored(trial: Trial) -> str:
    """Do and undo; what the undo claims has to be seen."""
    _require_undo(trial)
    step, before = trial.step(), await trial.look()
    answer = await trial.done(step)
    if await trial.look() == before:
        raise Broken(
            "the call says that it changed something, and the snapshot is the same: the tool is wrong about it, or "
            "the snapshot does not hold what the tool changes"
        )
    restoration = await trial.undone(step)
    trial.grade = trial.verify(before, await trial.look(), restoration)
    trial.left = _in_general(restoration, step, answer)
    if restoration.grade is Grade.UNVERIFIED:
        return f"It does not compare by itself; what was seen is {trial.grade.value!r}."
    return f"It says {restoration.grade.value!r}, and that is what was seen."


async def undone_twice(trial: Trial) -> str:
    """Undo, die before that is reported, and undo again."""
    _require_undo(trial)
    step, before = trial.step(), await trial.look()
    await trial.done(step)
    await step.dies(Point.UNDONE, step.undo)
    once = await trial.look()
    await step.land()
    restoration = await trial.undone(step)
    trial.require_same(once, await trial.look(), "the second undo changed something more")
    if restoration.grade is not Grade.NOTHING:
        trial.require_restored(before, once, restoration)
    return "The second undo succeeded, and the world stayed as the first one had left it."


async def nothing_to_undo(trial: Trial) -> str:
    """Undo a call that was never made, and one whose effect somebody has taken away."""
    _require_undo(trial)
    before = await trial.look()
    restoration = await trial.undone(trial.step())
    if restoration.grade is not Grade.NOTHING:
        raise Broken(f"the undo of a call that was never made says {restoration.grade.value!r}")
    trial.require_same(before, await trial.look(), "the undo of a call that was never made changed something")
    if not isinstance(trial.world, Removable):
        return "A call that was never made; nobody takes an effect away by hand in this world."
    return await _taken_away(trial, trial.world, before)


async def _taken_away(trial: Trial, world: Removable, before: Any) -> str:
    step = trial.step()
    await trial.done(step)
    made = await trial.look()
    await world.take_away()
    gone = await trial.look()
    _require_evidence("take_away", made, gone)
    restoration = await trial.undone(step)
    after = await trial.look()
    if not trial.same(before, after):
        trial.require_same(gone, after, "what it had made was gone, and its undo changed something else")
    if restoration.grade is not Grade.NOTHING:
        trial.require_restored(before, after, restoration)
    return (
        f"A call that was never made; and one whose effect somebody took away: {restoration.grade.value!r}."
    )


async def late_call(trial: Trial) -> str:
    """Undo, and then let an attempt come that is new, and one that had begun before."""
    _require_undo(trial)
    step = trial.step()
    await trial.done(step)
    await trial.undone(step)
    left = await trial.look()
    await _expect_refusal(trial, step)
    trial.require_same(left, await trial.look(), "a new attempt after the undo changed something")
    if trial.tool.repeats is Repeat.NEVER:
        return "A new attempt was refused; no second one is ever made beside an unproven one."
    await _expect_harmless(trial)
    return "A new attempt was refused; one that had begun before the undo left nothing behind."


async def _expect_refusal(trial: Trial, step: TriedStep) -> None:
    try:
        await step.attempt()
    except ApplicationError as error:
        if error.type in ("RefusedByLedger", "SagaTakenOver"):
            return
        raise Broken(f"a new attempt after the undo was not refused: {error.message}") from error
    raise Broken("a new attempt after the undo was not refused")


async def _expect_harmless(trial: Trial) -> None:
    """Stop an attempt before its call, let another one do it, undo that, and wake the first one."""
    step = trial.step()
    pause, running = await step.paused()
    try:
        await step.land()
        await trial.done(step)
        await step.land()
        await trial.undone(step)
        left = await trial.look()
    finally:
        pause.go_on.set()
        await asyncio.wait({running})
    running.exception()  # whatever it says, the world and the ledger are looked at
    if await step.state() is RecordState.APPLIED:
        await step.land()
        await trial.undone(step)
    trial.require_same(left, await trial.look(), "a call that came after its undo took effect, unseen")


async def conflict(trial: Trial) -> str:
    """Let somebody else change what was made, and undo."""
    _require_undo(trial)
    if not isinstance(trial.world, Disturbed):
        raise NotApplicable("Nobody else changes what was made in this world.")
    step = trial.step()
    await trial.done(step)
    ours = await trial.look()
    await trial.world.disturb()
    theirs = await trial.look()
    _require_evidence("disturb", ours, theirs)
    try:
        restoration = await step.undo()
    except ApplicationError as error:
        if error.type != "Conflict":
            raise Broken(f"it is no conflict: {error.message}") from error
    else:
        raise Broken(
            f"somebody had changed what was made, and it was undone all the same: {restoration.grade}"
        )
    if (after := await trial.look()) != theirs:
        raise Broken(f"it was a conflict, and something was changed all the same: {differing(theirs, after)}")
    return "It was a conflict, and the world stayed as somebody else had left it."


async def no_op(trial: Trial) -> str:
    """Let the world be as wanted already, do, and undo."""
    _require_undo(trial)
    if not isinstance(trial.world, Prepared):
        raise NotApplicable("This world is never as wanted before the call.")
    step = trial.step()
    await trial.world.already()
    before = await trial.look()
    answer = await step.do()
    between = await trial.look()
    _require_honest(answer, changed=between != before)
    restoration = await trial.undone(step)
    trial.require_same(before, await trial.look(), "what was there before the call did not survive its undo")
    if between == before and restoration.grade is not Grade.NOTHING:
        raise Broken(f"nothing had been changed, and the undo says {restoration.grade.value!r}")
    if answer.state is RecordState.ABSENT:
        return "The call was refused, and its undo left what was there."
    return (
        "The call said so, and its undo did nothing." if not answer.changed else "It was put back as it was."
    )


def _require_honest(answer: StepAnswer, *, changed: bool) -> None:
    if answer.state is RecordState.ABSENT and changed:
        raise Broken("the call was refused, and it changed something")
    if answer.state is RecordState.APPLIED and answer.changed and not changed:
        raise Broken("the call changed nothing and did not say so")
    if answer.state is RecordState.APPLIED and changed and not answer.changed:
        raise Broken("the call says that it changed nothing, and it did")


def _require_evidence(method: str, before: object, after: object) -> None:
    """What somebody else does in the world has to be seen there, or the tool would be judged by nothing."""
    if before == after:
        raise Broken(
            f"the world's `{method}()` has changed nothing that its snapshot shows, so that nothing can be said of the "
            "tool: mend the world, not the tool"
        )


def _require_undo(trial: Trial) -> None:
    if not trial.has_undo:
        raise NotApplicable("It has no undo.")


def _in_general(restoration: Restoration, step: TriedStep, answer: StepAnswer) -> str | None:
    """What is left, with names instead of what differs from run to run: the keys, and what the provider chose."""
    if restoration.detail is None:
        return None
    asked = step.order.request if isinstance(step.order.request, dict) else {}
    answered = answer.result if isinstance(answer.result, dict) else {}
    telling = ((name, value) for name, value in (*answered.items(), *asked.items()) if _is_telling(value))
    names = {str(value): name.upper() for name, value in telling}
    names |= {step.call.undo_key: "UNDO_KEY", step.call.key: "KEY"}
    longest_first = sorted(names, key=len, reverse=True)
    known = re.compile(rf"(?<!\w)(?:{'|'.join(map(re.escape, longest_first))})(?!\w)")
    return known.sub(lambda found: names[found.group()], restoration.detail)


def _is_telling(value: object) -> bool:
    return isinstance(value, str) and len(value) > 3
