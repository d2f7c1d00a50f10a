"""The activity that previews an undo: undo windows, irreversible steps and lookup results."""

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
"""Only the newest steps are looked up. The rest are listed without a lookup result."""

_AT_ONCE = 5

_PATIENCE = timedelta(seconds=10)


class Foresight:
    """Computes the dry run of an undo."""

    def __init__(self, runtime: Toolbox, params: PreviewOrder) -> None:
        self.toolbox, self.order = runtime, params
        self._at_once = asyncio.Semaphore(_AT_ONCE)

    async def run(self) -> Preview:
        """Return the preview without writing anything."""
        saga = await self.toolbox.ledger.outline(self.toolbox.saga(self.order.saga))
        if saga is None:
            raise ApplicationError(
                f"the ledger has no saga {self.order.saga}", type="NoSuchSaga", non_retryable=True
            )
        requested = self._asked_for(saga)
        outstanding = [effect for effect in requested if effect.state in STANDING and not effect.no_op]
        if not outstanding:
            return await self._already(saga)
        rejection = await self._refused(saga, outstanding)
        steps = await asyncio.gather(
            *(
                self._step(saga, effect, ask=number < _ASKED and rejection is None)
                for number, effect in enumerate(reversed(outstanding[-SHOWN:]))
            )
        )
        others = [
            self._name(effect)
            for effect in saga.effects
            if effect.state in STANDING and effect not in outstanding
        ]
        return Preview(state=saga.state, refused=rejection, steps=steps, untouched=others[-SHOWN:])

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

    async def _refused(self, saga: SagaOutline, outstanding: Sequence[EffectOutline]) -> str | None:
        if expired := over(self.toolbox.catalogue, saga, outstanding):
            return f"the undo window has expired: {'; '.join(expired)}"
        if not saga.epoch:
            owner = await owner_of(activity.client(), self.order.saga)
            if owner.fate is OwnerState.RUNNING:
                return "the workflow is running; cancel it to undo its steps"
            completed = saga.state is SagaState.SEALED and owner.fate is OwnerState.COMPLETED
        else:
            completed = False
        if self.order.step is not None and saga.state is not SagaState.COMMITTED and not completed:
            return f"only a committed saga can be partially undone, and this one is {saga.state.value}"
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
            finding, conflict = await self._found(effect, tool)
        return preview.model_copy(update={"found": finding, "conflict": conflict})

    async def _found(self, effect: EffectOutline, tool: AnyTool) -> tuple[str, bool]:
        """Return a description of the lookup's result and whether the undo should expect a conflict."""
        limit = min(tool.undo_timeout, _PATIENCE)
        attempt = Attempt(effect.before, refuse_to_store, deadline(limit), asyncio.get_running_loop())
        try:
            call = call_of(tool, effect.key, effect.request)
            async with asyncio.timeout(limit.total_seconds()):
                lookup_result = await self.toolbox.look_up(tool, call, attempt, limit=limit)
        except Exception as error:  # noqa: BLE001  (any lookup error is shown in the preview)
            return f"the lookup failed: {type(error).__name__}: {words_of(error)}"[:300], False
        match lookup_result:
            case Absent():
                return "no longer exists, or now has another owner", False
            case Unknown(why=reason):
                return f"the lookup was inconclusive: {fit(reason)}"[:300], False
            case Applied(result=result):
                changed = _differences(effect.result, written(tool, result).value)
                if changed and effect.state is RecordState.APPLIED:
                    return f"exists, but was changed since: {', '.join(changed)}", True
                return "exists", False

    def _name(self, effect: EffectOutline) -> str:
        return effect.key.removeprefix(key_of(self.order.saga, ""))


def _stays(effect: EffectOutline, tool: AnyTool) -> bool:
    return tool.compensate is None or tool.stands(effect.request)


def _left(effect: EffectOutline, tool: AnyTool | None) -> str | None:
    if tool is None:
        return f"the tool {effect.tool!r} is not registered on the worker; an operator must undo the step"
    if tool.compensate is None:
        return "the step is irreversible"
    if tool.stands(effect.request):
        return "the request specifies that the effect is kept"
    if effect.state is RecordState.IN_DOUBT:
        return f"outcome unknown: {effect.error or 'no reason recorded'}; an operator must decide"
    if effect.version > tool.version:
        return f"it was written by version {effect.version} of the tool, and the worker has {tool.version}"
    return None


def _differences(before: JsonValue, now: JsonValue) -> list[str]:
    """Return the names of the result fields that differ, ignoring `changed`."""
    if not isinstance(before, dict) or not isinstance(now, dict):
        return []
    return [name for name in before if name != "changed" and name in now and before[name] != now[name]]


_SHORTEST = 3

_SMALLEST = 1000
"""Shorter strings and smaller numbers are too common to identify a resource."""


class ForeseenStep(Protocol):
    """The data of a step that is needed to detect dependencies."""

    @property
    def key(self) -> str:
        """The effect key."""
        ...

    @property
    def request(self) -> JsonValue:
        """The tool's request."""
        ...

    @property
    def result(self) -> JsonValue:
        """The tool's result."""
        ...


def with_dependents(steps: Sequence[ForeseenStep], key: str) -> list[str]:
    """Return `key` and the keys of all later steps that depend on its result, transitively and in saga order.

    A step depends on a result if its request contains a value that first appeared in that result: a number of at least
    1,000, or a string of at least three characters that is not adjacent to a letter, digit, '_' or '-'. This heuristic
    can match unrelated steps that share a name and misses values that workflow code transformed, so the selection is
    shown before anything is undone.
    """
    chosen = {key}
    for index, step in enumerate(steps):
        if step.key in chosen:
            values = _told_by(step) - _known_before(steps[:index])
            chosen |= {later.key for later in steps[index + 1 :] if values and _names(later.request, values)}
    return [step.key for step in steps if step.key in chosen]


def _told_by(step: ForeseenStep) -> set[str]:
    return set(_telling(step.result))


def _known_before(steps: Iterable[ForeseenStep]) -> set[str]:
    return {value for step in steps for payload in (step.request, step.result) for value in _telling(payload)}


def _telling(value: JsonValue) -> Iterator[str]:
    """Yield, as text, the values that are distinctive enough to identify a resource."""
    for leaf in _leaves(value):
        if isinstance(leaf, str) and len(leaf) >= _SHORTEST:
            yield leaf
        elif isinstance(leaf, int | float) and not isinstance(leaf, bool) and abs(leaf) >= _SMALLEST:
            yield str(leaf)


def _names(request: JsonValue, values: set[str]) -> bool:
    alternatives = "|".join(re.escape(value) for value in sorted(values, key=len, reverse=True))
    pattern = re.compile(rf"(?<![\w-])(?:{alternatives})(?![\w-])")
    return any(pattern.search(str(leaf)) for leaf in _leaves(request) if not isinstance(leaf, bool))


def _leaves(value: JsonValue) -> Iterator[str | int | float | bool]:
    if isinstance(value, dict):
        for item in value.values():
            yield from _leaves(item)
    elif isinstance(value, list):
        for item in value:
            yield from _leaves(item)
    elif value is not None:
        yield value
