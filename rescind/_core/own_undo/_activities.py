"""The activities behind `Saga.undo` and a workflow's plain calls to compensations.

`_saga_undo.py` and `_compensation_calls.py` start them. `worker/undo/_undo.py` calls `drop_unrelated_overlap` and
`add_overlap_doubt` around an undo.

A call *overlaps* a step if it is not the step's undo, but may undo some of its effect. Three facts describe that:

| Fact | Value | Consequence for the step's undo |
|---|---|---|
| `overlapping_call` | The compensation's name | It may go to an operator, as `protocol/_undo_rules.py` decides |
| `overlapping_arguments` | For each call, its digests or None | Digests can still rule that call out, and None cannot |
| `doubtful_call` | The compensation's name | It runs, and is normally graded `unverified` |

The ledger stores the first two. Each undo attempt derives the third, here and in `_opposite_steps.py`.
"""

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from typing import Any, cast

from temporalio import activity

from rescind._core.adapters._lookup import parse_baseline
from rescind._core.adapters._step_kind import NAMING_OPTIONS, get_step_kind, is_remote_tool
from rescind._core.contract._models import Grade, Restoration
from rescind._core.contract._tool import AnyTool
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._recovery import EffectOutline, SagaOutline, UndoRequest, WorkflowEffect
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import OutstandingEffectRow
from rescind._core.ledger._step_row import RecordedStep, UndoGo
from rescind._core.own_undo._matching import (
    ArgumentDigests,
    CompensationCall,
    Overlap,
    StepUndo,
    find_compensated_tools,
    find_declaration,
)
from rescind._core.own_undo._opposite_steps import iter_effect_pages
from rescind._core.protocol import _saga_activities as specs
from rescind._core.protocol._keys import make_effect_key
from rescind._core.protocol._payloads import StepResult, UndoSpec, build_undo_spec
from rescind._core.protocol._saga_activities import MatchedStep, RequestUndoResult
from rescind._core.protocol._states import OUTSTANDING_STATES, RecordState, SagaState
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.undo._undo_specs import choose_undo_specs

_MAX_MATCHES = 200
"""This many fit in one payload."""


def create_own_undo_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    """Return the activities for a worker to register."""

    @activity.defn(name=specs.MATCH_COMPENSATION_ACTIVITY.name)
    async def match_compensation(params: specs.MatchCompensationInput) -> specs.MatchCompensationResult:
        found = iter_matches(runtime, params.root, params.tools, params.call)
        every = [match async for match in found if match.key.startswith(params.key_prefix)]
        exact = [match for match in every if not match.has_further_arguments]
        # Steps to which the call adds arguments count only if none matches exactly, and only with `is_current`.
        matches = every if params.is_current and not exact else exact
        is_partial = not exact and any(match.state is not RecordState.UNDONE for match in matches)
        return specs.MatchCompensationResult(
            matches=[] if is_partial else matches[:_MAX_MATCHES],
            partial=matches[:_MAX_MATCHES] if is_partial else [],
            more=len(matches) > _MAX_MATCHES,
            is_current=params.is_current,
        )

    @activity.defn(name=specs.RECORD_OVERLAPPING_CALL_ACTIVITY.name)
    async def record_overlapping_call(
        params: specs.RecordOverlappingCallInput,
    ) -> specs.RecordOverlappingCallResult:
        return await record_overlap(runtime, params)

    @activity.defn(name=specs.RECORD_EXPLICIT_UNDO_ACTIVITY.name)
    async def record_explicit_undo(params: specs.RecordExplicitUndoInput) -> StepResult:
        if params.reversed_by:
            return await _cancel_out(runtime, params, params.reversed_by)
        address = runtime.effect_address(params.step)
        return StepResult(state=await runtime.ledger.record_explicit_undo(address))

    @activity.defn(name=specs.REQUEST_UNDO_ACTIVITY.name)
    async def request_undo(params: specs.RequestUndoInput) -> RequestUndoResult:
        return await prepare_undo(runtime, params)

    return (match_compensation, record_overlapping_call, record_explicit_undo, request_undo)


async def _cancel_out(
    runtime: WorkerRuntime, params: specs.RecordExplicitUndoInput, opposite_step: str
) -> StepResult:
    """Record that a step and its opposite have undone each other. The result is `applied` if both remain steps."""
    keys = (params.step.key, make_effect_key(params.saga, opposite_step))
    addresses = (replace(runtime.effect_address(params.step), key=key) for key in keys)
    recorded = [await runtime.ledger.fetch_step(address) for address in addresses]
    if not all(map(_began_from_nothing, recorded)):
        return StepResult(state=RecordState.APPLIED)
    is_undone = await runtime.ledger.cancel_out(
        runtime.ledger_saga_id(params.saga), keys, specs.CANCELLED_OUT
    )
    return StepResult(state=RecordState.UNDONE if is_undone else RecordState.APPLIED)


async def record_overlap(
    runtime: WorkerRuntime, params: specs.RecordOverlappingCallInput
) -> specs.RecordOverlappingCallResult:
    """Record the workflow's own call to a compensation on the steps that it may undo."""
    root = runtime.ledger_saga_id(params.root)
    name = params.call.name
    restoration = Restoration.unverified(
        f"the workflow called the compensation {name} again, which may have undone this step a second time"
    )
    repeated = list[str]()
    overlapped = list[str]()
    async for keys, digests in _iter_overlapped_keys(runtime, params):
        repeated += await runtime.ledger.record_overlapping_call(root, keys, name, restoration, digests)
        overlapped += keys
    return specs.RecordOverlappingCallResult(
        repeated=repeated[-_MAX_MATCHES:], restoration=restoration, keys=overlapped[-_MAX_MATCHES:]
    )


async def _iter_overlapped_keys(
    runtime: WorkerRuntime, params: specs.RecordOverlappingCallInput
) -> AsyncIterator[tuple[list[str], ArgumentDigests | None]]:
    """Yield the keys of the steps that the call may undo, in batches.

    A batch comes with the call's digests if the overlap is only possible, so that the undo can still rule it out.
    """
    if params.only_key:
        yield [params.only_key], None
        return
    call = params.call
    digests = params.call.digest_arguments()
    declarations = find_compensated_tools(call.service, call.name)
    found = iter_matches(runtime, params.root, params.tools, call)
    matches = {match.key: match.state async for match in found}
    has_outstanding_match = any(state in OUTSTANDING_STATES for state in matches.values())

    def compare(effect: WorkflowEffect) -> Overlap:
        is_repeat = effect.state is RecordState.UNDONE and effect.key.startswith(params.undone_prefixes)
        may_be_applied = effect.state in OUTSTANDING_STATES or effect.is_in_doubt
        if not (is_repeat or may_be_applied):
            return Overlap.NONE
        if has_outstanding_match and effect.key not in matches:
            return Overlap.NONE  # the call is for a step that it matches
        declared = declarations.get(effect.tool)
        if declared is None:
            return Overlap.PRESUMED
        undo = StepUndo(declared, effect.request, effect.result, runtime.catalogue.get(effect.tool))
        return undo.compare(call)

    async for page in iter_effect_pages(runtime, params.root, params.tools):
        activity.heartbeat()
        overlaps = {effect.key: compare(effect) for effect in page}
        if presumed := [key for key, overlap in overlaps.items() if overlap is Overlap.PRESUMED]:
            yield presumed, None
        if possible := [key for key, overlap in overlaps.items() if overlap is Overlap.POSSIBLE]:
            yield possible, digests


def drop_unrelated_overlap(tool: AnyTool, admission: UndoGo) -> UndoGo:
    """Let the undo go ahead if all recorded calls appear to be for other effects.

    If one of them is only `Overlap.POSSIBLE`, set `doubtful_call`. This changes the returned copy, and not the ledger.
    """
    declared = find_declaration(tool.name)
    calls = cast("list[ArgumentDigests | None]", admission.facts.overlapping_arguments)
    if not (calls and declared):
        return admission
    undo = StepUndo(declared, admission.request, admission.result, tool)
    overlaps = {undo.compare_digests(call) if call else Overlap.PRESUMED for call in calls}
    if Overlap.PRESUMED in overlaps:
        return admission
    doubtful = admission.facts.overlapping_call if Overlap.POSSIBLE in overlaps else None
    facts = (admission.stored_facts or {}) | {"overlapping_call": None, "doubtful_call": doubtful}
    return replace(admission, stored_facts=facts)


def add_overlap_doubt(tool: AnyTool, admission: UndoGo, restoration: Restoration) -> Restoration:
    """Grade an undo as unverified if the workflow's own call may have undone some of the step already."""
    name = admission.facts.doubtful_call
    if not name or tool.undoes_remainder or restoration.grade in (Grade.NOTHING, Grade.RESIDUE):
        return restoration
    return Restoration.unverified(
        f"the workflow also called {name}, and nothing proves that this call was for another effect, so check that "
        "the step was not undone twice. "
        + get_step_kind(tool).adapt_advice(tool, f"Declare {NAMING_OPTIONS} to tell such calls apart")
    )


async def iter_matches(
    runtime: WorkerRuntime, root: str, tools: Sequence[str], call: CompensationCall
) -> AsyncIterator[MatchedStep]:
    """Yield the steps of `tools` under `root` whose undo the call matches, exactly or with further arguments."""
    declarations = find_compensated_tools(call.service, call.name)
    async for page in iter_effect_pages(runtime, root, tools):
        activity.heartbeat()
        for effect in page:
            origin = parse_origin(effect.origin)
            declared = declarations.get(effect.tool)
            if declared is None:
                continue
            undo = StepUndo(declared, effect.request, effect.result, runtime.catalogue.get(effect.tool))
            queue = origin.task_queue if origin else None
            is_exact = undo.matches(call, queue)
            if not is_exact:
                # A partial undo of another step can have the same arguments as a call that was declined.
                if effect.state is RecordState.ABSENT:
                    continue
                if not undo.matches(call, queue, allow_further=True):
                    continue
            spec = build_undo_spec(declared.tool).model_copy(
                update={
                    "queue": None if is_remote_tool(effect.tool) else call.target,
                    "priority": origin.priority if origin else None,
                }
            )
            yield _describe_step(strip_namespace(effect.saga), effect, spec).model_copy(
                update={"has_further_arguments": not is_exact, "has_effect_id": undo.passes_effect_id}
            )


def _describe_step(saga: str, effect: OutstandingEffectRow, undo: UndoSpec | None) -> MatchedStep:
    return MatchedStep(
        saga=saga,
        step=effect.key.removeprefix(make_effect_key(saga, "")),
        seq=effect.seq,
        tool=effect.tool,
        state=effect.state,
        changed=effect.changed,
        reversal=undo,
    )


def _began_from_nothing(step: RecordedStep | None) -> bool:
    """Return whether the step has no before-image, or one that shows that its effect did not exist yet.

    Otherwise the call may have found its effect in place, which the opposite call has then removed.
    """
    if step is None or step.before is None:
        return True
    baseline = parse_baseline(step.before)
    return baseline is not None and baseline.lookup == "absent"


async def prepare_undo(runtime: WorkerRuntime, params: specs.RequestUndoInput) -> RequestUndoResult:
    """Return the outstanding effects under a step's name, or why `Saga.undo` must refuse.

    If the saga is sealed or committed, also record the request in the ledger.
    """
    saga = runtime.ledger_saga_id(params.saga)
    key = make_effect_key(params.saga, params.step)
    outline = await runtime.ledger.outline(saga, under=key)
    if outline is None or not outline.effects:
        missing = (
            "the ledger has no such step in this saga. Pass a name from the saga's report, such as 'charge#1'"
        )
        return RequestUndoResult(refusal=None if params.is_known else missing)
    effects = [effect for effect in outline.effects if effect.state in OUTSTANDING_STATES]
    for effect in effects:
        if problem := _find_obstacle(outline, effect):
            return RequestUndoResult(refusal=problem)
    request = UndoRequest(is_requested=False)
    if outline.state in (SagaState.SEALED, SagaState.COMMITTED):
        request = await runtime.ledger.request_undo(saga, [effect.key for effect in effects])
    if request.lock_holder:
        return RequestUndoResult(
            refusal=f"it needs a lock that this workflow holds in the saga {strip_namespace(request.lock_holder)}. "
            "Call saga.undo before that saga begins, or after its final commit or rollback"
        )
    return RequestUndoResult(
        outstanding=[
            _describe_step(params.saga, effect, undo)
            for effect, undo in zip(effects, await choose_undo_specs(runtime, effects), strict=True)
        ],
        is_requested=request.is_requested,
        epoch=outline.epoch,
        min_version=outline.min_version,
    )


def _find_obstacle(saga: SagaOutline, effect: EffectOutline) -> str | None:
    """Return why an applied effect must not be undone, or None."""
    origin = parse_origin(effect.origin)
    if origin is None or effect.no_op or effect.state is not RecordState.APPLIED:
        return None
    if effect.key in saga.part:  # its undo has already been requested
        return None
    if origin.undo.compensate is None:
        return f"{format_tool_name(effect.tool)} is irreversible"
    left = saga.compute_seconds_left(origin.undo_within)
    if left is not None and left < 0:
        return f"the undo window of {format_tool_name(effect.tool)} has expired"
    return None
