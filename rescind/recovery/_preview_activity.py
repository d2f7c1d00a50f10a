"""The activity that foresees an undo: windows, what can't be undone, and what the lookups find."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import timedelta
from typing import Protocol

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind.contract._catalogue import AnyTool
from rescind.contract._errors import fit
from rescind.contract._models import Absent, Applied, Unknown
from rescind.ledger import EffectOutline, SagaOutline
from rescind.ledger._report import report_of
from rescind.protocol._keys import key_of
from rescind.protocol._states import STANDING, RecordState, SagaState
from rescind.recovery._claim_activity import over, window_left
from rescind.recovery._messages import SHOWN
from rescind.recovery._preview_workflow import Preview, PreviewOrder, UndoPreview
from rescind.worker._attempt import Attempt, refuse_to_store
from rescind.worker._call import call_of
from rescind.worker._failures import words_of
from rescind.worker._result import written
from rescind.worker._runtime import Toolbox, deadline
from rescind.worker._workflow_status import OwnerState, owner_of

_ASKED = 100
"""Lookups asked at most, of the newest steps; the others are shown without."""


_AT_ONCE = 5


_PATIENCE = timedelta(seconds=10)
"""For one lookup at most; what does not answer by then is shown as such."""


class Foresight:
    """One look at what an undo would do."""

    def __init__(self, toolbox: Toolbox, order: PreviewOrder) -> None:
        self.toolbox, self.order = toolbox, order
        self._at_once = asyncio.Semaphore(_AT_ONCE)

    async def run(self) -> Preview:
        """Foresee it; nothing is written."""
        saga = await self.toolbox.ledger.outline(self.toolbox.saga(self.order.saga))
        if saga is None:
            raise ApplicationError(
                f"the ledger has no saga {self.order.saga}", type="NoSuchSaga", non_retryable=True
            )
        asked_for = self._asked_for(saga)
        todo = [effect for effect in asked_for if effect.state in STANDING and not effect.no_op]
        if not todo:
            return await self._already(saga)
        refused = await self._refused(saga, todo)
        steps = await asyncio.gather(
            *(
                self._step(saga, effect, ask=number < _ASKED and refused is None)
                for number, effect in enumerate(reversed(todo[-SHOWN:]))
            )
        )
        others = [
            self._name(effect) for effect in saga.effects if effect.state in STANDING and effect not in todo
        ]
        return Preview(state=saga.state, refused=refused, steps=steps, untouched=others[-SHOWN:])

    def _asked_for(self, saga: SagaOutline) -> Sequence[EffectOutline]:
        if self.order.step is None:
            return saga.effects
        key = key_of(self.order.saga, str(self.order.step))
        if all(effect.key != key for effect in saga.effects):
            names = ", ".join(self._name(effect) for effect in saga.effects[:50])
            raise ApplicationError(
                f"the saga has no step {self.order.step}; it has {names or 'none'}",
                type="NoSuchStep",
                non_retryable=True,
            )
        chosen = set(with_dependents(saga.effects, key))
        return [effect for effect in saga.effects if effect.key in chosen]

    async def _already(self, saga: SagaOutline) -> Preview:
        view = await self.toolbox.ledger.show(self.toolbox.saga(self.order.saga))
        assert view is not None  # noqa: S101  (a saga's row is never removed)
        return Preview(state=saga.state, already=report_of(view))

    async def _refused(self, saga: SagaOutline, todo: Sequence[EffectOutline]) -> str | None:
        if late := over(self.toolbox.catalogue, saga, todo):
            return f"the time to undo it is over: {'; '.join(late)}"
        if not saga.epoch:
            owner = await owner_of(activity.client(), self.order.saga)
            if owner.fate is OwnerState.RUNNING:
                return "its workflow is running; cancel that, and it undoes its steps itself"
            completed = saga.state is SagaState.SEALED and owner.fate is OwnerState.COMPLETED
        else:
            completed = False
        if self.order.step is not None and saga.state is not SagaState.COMMITTED and not completed:
            return f"only a committed saga can be undone in part, and it is {saga.state.value}"
        return None

    async def _step(self, saga: SagaOutline, effect: EffectOutline, *, ask: bool) -> UndoPreview:
        tool = self.toolbox.catalogue.get(effect.tool)
        preview = UndoPreview(
            step=self._name(effect),
            tool=effect.tool,
            summary=self.toolbox.in_words(effect.tool, effect.request),
            state=effect.state,
            risk=tool.risk.value if tool else None,
            undo=tool.description if tool and tool.compensate and not tool.stands(effect.request) else "",
            window_left=window_left(self.toolbox.catalogue, saga, effect),
            left=_left(effect, tool),
            stays=effect.state is RecordState.APPLIED and tool is not None and _stays(effect, tool),
        )
        if tool is None or tool.lookup is None or effect.request is None or not ask:
            return preview
        async with self._at_once:
            found, conflict = await self._found(effect, tool)
        return preview.model_copy(update={"found": found, "conflict": conflict})

    async def _found(self, effect: EffectOutline, tool: AnyTool) -> tuple[str, bool]:
        """What the lookup says, and whether the undo has to expect a conflict."""
        limit = min(tool.undo_timeout, _PATIENCE)
        attempt = Attempt(effect.before, refuse_to_store, deadline(limit), asyncio.get_running_loop())
        try:
            call = call_of(tool, effect.key, effect.request)
            async with asyncio.timeout(limit.total_seconds()):
                answer = await self.toolbox.look_up(tool, call, attempt, limit=limit)
        except Exception as error:  # noqa: BLE001  (whatever a lookup raises is no answer, and is shown)
            return f"its lookup did not answer: {type(error).__name__}: {words_of(error)}"[:300], False
        match answer:
            case Absent():
                return "nothing of it is found any more, or it is somebody else's by now", False
            case Unknown(why=why):
                return f"its lookup can't tell: {fit(why)}"[:300], False
            case Applied(result=result):
                changed = _differences(effect.result, written(tool, result).value)
                if changed and effect.state is RecordState.APPLIED:
                    return f"it is there, and was changed since: {', '.join(changed)}", True
                return "it is there", False

    def _name(self, effect: EffectOutline) -> str:
        return effect.key.removeprefix(key_of(self.order.saga, ""))


def _stays(effect: EffectOutline, tool: AnyTool) -> bool:
    return tool.compensate is None or tool.stands(effect.request)


def _left(effect: EffectOutline, tool: AnyTool | None) -> str | None:
    if tool is None:
        return f"the worker knows no tool {effect.tool!r}; a person has to undo it"
    if tool.compensate is None:
        return "it is a point of no return and stays"
    if tool.stands(effect.request):
        return "it stays, as its request says"
    if effect.state is RecordState.IN_DOUBT:
        return f"nobody can tell whether it took effect: {effect.error or 'no reason known'}; a person has to decide"
    if effect.version > tool.version:
        return f"it was written by version {effect.version} of the tool, and the worker has {tool.version}"
    return None


def _differences(before: JsonValue, now: JsonValue) -> list[str]:
    """The fields of a result that are not as they were, apart from whether the call changed anything."""
    if not isinstance(before, dict) or not isinstance(now, dict):
        return []
    return [name for name in before if name != "changed" and name in now and before[name] != now[name]]


_SHORTEST = 3


_SMALLEST = 1000
"""Shorter strings and smaller numbers are too common to point at anything."""


class ForeseenStep(Protocol):
    """What is known of a step."""

    @property
    def key(self) -> str:
        """Its key."""
        ...

    @property
    def request(self) -> JsonValue:
        """What was asked for."""
        ...

    @property
    def result(self) -> JsonValue:
        """What came of it."""
        ...


def with_dependents(steps: Sequence[ForeseenStep], key: str) -> list[str]:
    """The keys of a step and of the later ones that used its result, and theirs, in the saga's order.

    A step used another's result when a value that came up with that result, and not before it in the saga, occurs in
    its request: a string of at least three characters, whole or between other characters than letters, digits,
    '_' and '-'; or a number of at least 1,000. That may find a step too many, where two only have a name in common,
    and does not see what the workflow's code made of a result; so it is shown before anything is undone.

    Args:
        steps: The saga's steps, in its order.
        key: The key of the one that is to be undone.
    """
    chosen = {key}
    for place, step in enumerate(steps):
        if step.key in chosen:
            values = _told_by(step) - _known_before(steps[:place])
            chosen |= {later.key for later in steps[place + 1 :] if values and _names(later.request, values)}
    return [step.key for step in steps if step.key in chosen]


def _told_by(step: ForeseenStep) -> set[str]:
    return set(_telling(step.result))


def _known_before(steps: Iterable[ForeseenStep]) -> set[str]:
    return {value for step in steps for part in (step.request, step.result) for value in _telling(part)}


def _telling(value: JsonValue) -> Iterator[str]:
    """The values in it that can point at something, as text."""
    for leaf in _leaves(value):
        if isinstance(leaf, str) and len(leaf) >= _SHORTEST:
            yield leaf
        elif isinstance(leaf, int | float) and not isinstance(leaf, bool) and abs(leaf) >= _SMALLEST:
            yield str(leaf)


def _names(request: JsonValue, values: set[str]) -> bool:
    alternatives = "|".join(re.escape(value) for value in sorted(values, key=len, reverse=True))
    named = re.compile(rf"(?<![\w-])(?:{alternatives})(?![\w-])")
    return any(named.search(str(leaf)) for leaf in _leaves(request) if not isinstance(leaf, bool))


def _leaves(value: JsonValue) -> Iterator[str | int | float | bool]:
    if isinstance(value, dict):
        for each in value.values():
            yield from _leaves(each)
    elif isinstance(value, list):
        for each in value:
            yield from _leaves(each)
    elif value is not None:
        yield value
