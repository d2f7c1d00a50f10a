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
from rescind.contract._errors import truncate_and_escape
from rescind.contract._models import Absent, Applied, Unknown
from rescind.ledger import EffectOutline, SagaOutline
from rescind.ledger._report import build_report_from_ledger
from rescind.protocol._formatting import mask_stored_request
from rescind.protocol._keys import make_effect_key
from rescind.protocol._states import OUTSTANDING_STATES, RecordState, SagaState
from rescind.recovery._claim_activity import format_expired_windows, undo_window_seconds_left
from rescind.recovery._payloads import MAX_PREVIEW_STEPS
from rescind.recovery._preview_workflow import PreviewUndoInput, SagaUndoPreview, StepUndoPreview
from rescind.worker._attempt import AttemptContext, forbid_before_image
from rescind.worker._call import build_tool_call
from rescind.worker._failures import truncated_message
from rescind.worker._result import serialize_result
from rescind.worker._runtime import WorkerRuntime, compute_attempt_deadline
from rescind.worker._workflow_status import SagaWorkflowState, describe_owner_workflow

_MAX_PREVIEW_LOOKUPS = 100
"""Only the newest steps are looked up. The rest are listed without a lookup result."""

_MAX_CONCURRENT_LOOKUPS = 5

_PREVIEW_LOOKUP_TIMEOUT = timedelta(seconds=10)


class UndoPreviewBuilder:
    """Computes the dry run of an undo."""

    def __init__(self, runtime: WorkerRuntime, params: PreviewUndoInput) -> None:
        self.runtime, self.params = runtime, params
        self._lookup_slots = asyncio.Semaphore(_MAX_CONCURRENT_LOOKUPS)

    async def run(self) -> SagaUndoPreview:
        """Return the preview without writing anything."""
        saga = await self.runtime.ledger.outline(self.runtime.ledger_saga_id(self.params.saga))
        if saga is None:
            message = f"the ledger has no saga {self.params.saga}"
            raise ApplicationError(message, type="NoSuchSaga", non_retryable=True)
        requested = self._select_requested_effects(saga)
        outstanding = [
            effect for effect in requested if effect.state in OUTSTANDING_STATES and not effect.no_op
        ]
        if not outstanding:
            return await self._preview_already_undone(saga)
        rejection = await self._get_rejection_reason(saga, outstanding)
        previews = (
            self._preview_step(saga, effect, run_lookup=number < _MAX_PREVIEW_LOOKUPS and rejection is None)
            for number, effect in enumerate(reversed(outstanding[-MAX_PREVIEW_STEPS:]))
        )
        steps = await asyncio.gather(*previews)
        others = [
            self._get_step_id(effect)
            for effect in saga.effects
            if effect.state in OUTSTANDING_STATES and effect not in outstanding
        ]
        return SagaUndoPreview(
            state=saga.state, refused=rejection, steps=steps, untouched=others[-MAX_PREVIEW_STEPS:]
        )

    def _select_requested_effects(self, saga: SagaOutline) -> Sequence[EffectOutline]:
        if self.params.step is None:
            return saga.effects
        key = make_effect_key(self.params.saga, str(self.params.step))
        if all(effect.key != key for effect in saga.effects):
            names = ", ".join(self._get_step_id(effect) for effect in saga.effects[:50])
            message = f"the saga has no step {self.params.step}; it has {names or 'none'}"
            raise ApplicationError(message, type="NoSuchStep", non_retryable=True)
        chosen = set(find_step_and_dependents(saga.effects, key))
        return [effect for effect in saga.effects if effect.key in chosen]

    async def _preview_already_undone(self, saga: SagaOutline) -> SagaUndoPreview:
        view = await self.runtime.ledger.show(self.runtime.ledger_saga_id(self.params.saga))
        assert view is not None  # noqa: S101  (a saga's row is never removed)
        return SagaUndoPreview(state=saga.state, already=build_report_from_ledger(view))

    async def _get_rejection_reason(
        self, saga: SagaOutline, outstanding: Sequence[EffectOutline]
    ) -> str | None:
        if expired := format_expired_windows(self.runtime.catalogue, saga, outstanding):
            return f"the undo window has expired: {'; '.join(expired)}"
        if not saga.epoch:
            owner = await describe_owner_workflow(activity.client(), self.params.saga)
            if owner.state is SagaWorkflowState.RUNNING:
                return "the workflow is running; cancel it to undo its steps"
            completed = saga.state is SagaState.SEALED and owner.state is SagaWorkflowState.COMPLETED
        else:
            completed = False
        if self.params.step is not None and saga.state is not SagaState.COMMITTED and not completed:
            return f"only a committed saga can be partially undone, and this one is {saga.state.value}"
        return None

    async def _preview_step(
        self, saga: SagaOutline, effect: EffectOutline, *, run_lookup: bool
    ) -> StepUndoPreview:
        tool = self.runtime.catalogue.get(effect.tool)
        preview = StepUndoPreview(
            step=self._get_step_id(effect),
            tool=effect.tool,
            summary=self.runtime.summarize_step(
                effect.tool, mask_stored_request(effect.request, effect.origin)
            ),
            state=effect.state,
            risk=tool.risk.value if tool else None,
            undo=tool.description if tool and tool.compensate and not tool.stands(effect.request) else "",
            window_left=undo_window_seconds_left(self.runtime.catalogue, saga, effect),
            left=_explain_not_undoable(effect, tool),
            stays=effect.state is RecordState.APPLIED and tool is not None and _is_irreversible(effect, tool),
        )
        if tool is None or tool.lookup is None or effect.request is None or not run_lookup:
            return preview
        async with self._lookup_slots:
            finding, conflict = await self._describe_lookup(effect, tool)
        return preview.model_copy(update={"found": finding, "conflict": conflict})

    async def _describe_lookup(self, effect: EffectOutline, tool: AnyTool) -> tuple[str, bool]:
        """Return a description of the lookup's result and whether the undo should expect a conflict."""
        limit = min(tool.undo_timeout, _PREVIEW_LOOKUP_TIMEOUT)
        deadline = compute_attempt_deadline(limit)
        attempt = AttemptContext(effect.before, forbid_before_image, deadline, asyncio.get_running_loop())
        try:
            call = build_tool_call(tool, effect.key, effect.request)
            async with asyncio.timeout(limit.total_seconds()):
                lookup_result = await self.runtime.run_lookup(tool, call, attempt, limit=limit)
        except Exception as error:  # noqa: BLE001  (any lookup error is shown in the preview)
            return f"the lookup failed: {type(error).__name__}: {truncated_message(error)}"[:300], False
        match lookup_result:
            case Absent():
                return "not found by its lookup: it was removed or replaced", False
            case Unknown(why=reason):
                return f"the lookup was inconclusive: {truncate_and_escape(reason)}"[:300], False
            case Applied(result=result):
                changed = _list_changed_fields(effect.result, serialize_result(tool, result).value)
                if changed and effect.state is RecordState.APPLIED:
                    return f"exists, but was changed since: {', '.join(changed)}", True
                return "exists", False

    def _get_step_id(self, effect: EffectOutline) -> str:
        return effect.key.removeprefix(make_effect_key(self.params.saga, ""))


def _is_irreversible(effect: EffectOutline, tool: AnyTool) -> bool:
    return tool.compensate is None or tool.stands(effect.request)


def _explain_not_undoable(effect: EffectOutline, tool: AnyTool | None) -> str | None:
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


def _list_changed_fields(before: JsonValue, now: JsonValue) -> list[str]:
    """Return the names of the result fields that differ, ignoring `changed`."""
    if not isinstance(before, dict) or not isinstance(now, dict):
        return []
    return [name for name in before if name != "changed" and name in now and before[name] != now[name]]


_MIN_IDENTIFIER_CHARS = 3

_MIN_IDENTIFIER_NUMBER = 1000
"""Shorter strings and smaller numbers are too common to identify a resource."""


class StepPayloads(Protocol):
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


def find_step_and_dependents(steps: Sequence[StepPayloads], key: str) -> list[str]:
    """Return `key` and the keys of all later steps that depend on its result, transitively and in saga order.

    A step depends on a result if its request contains a value that first appeared in that result: a number of at least
    1,000, or a string of at least three characters that is not adjacent to a letter, digit, '_' or '-'. This heuristic
    can match unrelated steps that share a name and misses values that workflow code transformed, so the selection is
    shown before anything is undone.
    """
    chosen = {key}
    for index, step in enumerate(steps):
        if step.key in chosen:
            values = set(_identifier_values(step.result)) - _collect_identifiers(steps[:index])
            chosen |= {
                later.key for later in steps[index + 1 :] if values and _mentions_any(later.request, values)
            }
    return [step.key for step in steps if step.key in chosen]


def _collect_identifiers(steps: Iterable[StepPayloads]) -> set[str]:
    payloads = (payload for step in steps for payload in (step.request, step.result))
    return {value for payload in payloads for value in _identifier_values(payload)}


def _identifier_values(value: JsonValue) -> Iterator[str]:
    """Yield, as text, the values that are distinctive enough to identify a resource."""
    for leaf in _iter_json_scalars(value):
        if isinstance(leaf, str) and len(leaf) >= _MIN_IDENTIFIER_CHARS:
            yield leaf
        elif (
            isinstance(leaf, int | float)
            and not isinstance(leaf, bool)
            and abs(leaf) >= _MIN_IDENTIFIER_NUMBER
        ):
            yield str(leaf)


def _mentions_any(request: JsonValue, values: set[str]) -> bool:
    alternatives = "|".join(re.escape(value) for value in sorted(values, key=len, reverse=True))
    pattern = re.compile(rf"(?<![\w-])(?:{alternatives})(?![\w-])")
    leaves = _iter_json_scalars(request)
    return any(pattern.search(str(leaf)) for leaf in leaves if not isinstance(leaf, bool))


def _iter_json_scalars(value: JsonValue) -> Iterator[str | int | float | bool]:
    if isinstance(value, dict):
        for item in value.values():
            yield from _iter_json_scalars(item)
    elif isinstance(value, list):
        for item in value:
            yield from _iter_json_scalars(item)
    elif value is not None:
        yield value
