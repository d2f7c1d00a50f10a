"""Takes a step's last look in the background, if its undo has ended before that was due.

`_late_effects.py` explains the last look. Only the rollback of a whole saga waits for it, and only while its workflow
has time left. Any other undo, such as a savepoint's or the workflow's own call to a compensation, would hold up a saga
that may still succeed. So the undo's activity starts the workflow `rescind.LastLook`, for which nothing waits.

The saga goes on meanwhile, and may make the same thing again. The look therefore changes neither the provider nor the
ledger, where the undo stays `unverified`. It alerts an operator if all of these hold:

- The lookup finds the effect by idempotency key or by a generated ID. Anybody can take a name again.
- It still does when the time to verify the compensation has passed, or has been failing since it found the effect.
- No later step of the saga, and no other saga, has received the same effect.

A lookup that fails without ever having found the effect alerts nobody. It may need something that has been undone too,
such as the project in which it searches.
"""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from temporalio import activity
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import ApplicationError, WorkflowAlreadyStartedError
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._lookup import parse_baseline
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._models import Applied, Receipt
from rescind._core.contract._tool import AnyTool
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._results import EffectAddress
from rescind._core.ledger._step_row import RecordedStep
from rescind._core.protocol._activity_spec import truncate_summary
from rescind._core.protocol._formatting import escape_markdown
from rescind._core.protocol._payloads import StepRef
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._step_facts import StepFacts
from rescind._core.protocol._system_workflows import (
    LAST_LOOK_ACTIVITY,
    LAST_LOOK_WORKFLOW,
    OPERATIONS_QUEUE,
    LastLookInput,
    LastLookResult,
    last_look_id,
)
from rescind._core.worker.coordination._step_notices import report_late_effect
from rescind._core.worker.lookup import _fingerprints, _lookup
from rescind._core.worker.lookup._lookup import Sighting
from rescind._core.worker.lookup._reused_names import has_generated_id, iter_values, list_generated_ids
from rescind._core.worker.runtime import _tool_values
from rescind._core.worker.runtime._application_calls import ADAPTED_WRAPPER_ATTRIBUTE, FIND_WRAPPER_ATTRIBUTE
from rescind._core.worker.runtime._attempt import create_read_only_attempt, get_activity_state, get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime, compute_attempt_deadline
from rescind._core.worker.undo._late_effects import compute_unseen_lag, finds_generated_id
from rescind._core.worker.undo._undo_calls import UndoCalls

_START_TIMEOUT = timedelta(seconds=2)
"""How long an undo waits for Temporal to start the workflow. After that, the start is repeated in the background."""


@dataclass(frozen=True, slots=True)
class _LaterStep:
    """A later step of the same saga that may have an effect."""

    key: str
    recorded: RecordedStep
    is_same_tool: bool

    @property
    def is_open_repeat(self) -> bool:
        return self.is_same_tool and self.recorded.state is RecordState.INTENDED


async def schedule_last_look(calls: UndoCalls, receipt: Receipt[Any, Any]) -> None:
    """Start the last look of an undo that has succeeded, if it needs one.

    Call this before the undo is recorded, so that a crash cannot lose the look.
    """
    runtime = calls.runtime
    params = _plan_last_look(calls, receipt) if runtime.can_alert else None
    if params is None:
        return
    try:
        await _start_workflow(params)
    except RPCError as error:
        activity.logger.warning(f"the last look is delayed, and is lost if this worker stops: {error}")
        runtime.steps.resend_in_background(
            params.saga, last_look_id(params), partial(_start_workflow, params)
        )


def _plan_last_look(calls: UndoCalls, receipt: Receipt[Any, Any]) -> LastLookInput | None:
    """Return the look's input, or None if the effect cannot show late, or would not certainly be the step's."""
    tool = calls.tool
    stored = StepFacts.model_validate(calls.facts or {})
    lag = compute_unseen_lag(tool, stored)
    if stored.undo is None or lag <= 0 or tool.authoritative_lookup:
        return None
    if not _can_identify_effect(calls, receipt):
        return None
    verify_within = tool.verify_within
    if verify_within is None:
        verify_within = timedelta(seconds=TIMINGS.default_verify_seconds)
    info = activity.info()
    due_at = info.started_time + timedelta(seconds=lag)
    origin = get_activity_state().origin
    return LastLookInput(
        **calls.params.model_dump(include=set(StepRef.model_fields)),
        task_queue=origin.task_queue if origin else info.task_queue,
        timeout=tool.undo_start_to_close,
        due_at=due_at,
        overdue_at=max(due_at, stored.undo.at + verify_within),
    )


def _can_identify_effect(calls: UndoCalls, receipt: Receipt[Any, Any]) -> bool:
    """Return whether the lookup may search by key, or the call has returned a generated ID."""
    baseline = parse_baseline(calls.before)
    if baseline is None or baseline.is_keyed:
        return True
    with suppress(Exception):  # an empty result may not suit the author's functions
        return has_generated_id(calls.tool, receipt)
    return False


async def _start_workflow(params: LastLookInput) -> None:
    with suppress(WorkflowAlreadyStartedError):
        await get_client().start_workflow(
            LAST_LOOK_WORKFLOW,
            params,
            id=last_look_id(params),
            task_queue=OPERATIONS_QUEUE,
            id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
            static_summary=truncate_summary(escape_markdown(f"look for a late effect of {params.step}")),
            rpc_timeout=_START_TIMEOUT,
        )


def create_last_look_activity(runtime: WorkerRuntime) -> Any:
    """Return the activity of `rescind.LastLook`. Interceptors see an `undoable` activity's lookup, as in an undo."""

    def define() -> Any:
        @activity.defn(name=LAST_LOOK_ACTIVITY)
        async def take_last_look(params: LastLookInput) -> LastLookResult:
            tool = runtime.catalogue.get(params.tool)
            if tool is None:
                name = format_tool_name(params.tool)
                message = f"the tool {name!r} is not registered on this worker. Start a worker that has it"
                raise ApplicationError(message, type="NotFoundError")
            async with runtime.reserve_thread(tool):
                return await _take_last_look(tool, runtime, params)

        return take_last_look

    def find_wrapper(name: str) -> Any:
        tool = runtime.catalogue.get(name)
        return adapted if tool and get_adapter(tool) else None

    generic = define()
    adapted = define()
    setattr(adapted, ADAPTED_WRAPPER_ATTRIBUTE, True)
    setattr(generic, FIND_WRAPPER_ATTRIBUTE, find_wrapper)
    return generic


async def _take_last_look(tool: AnyTool, runtime: WorkerRuntime, params: LastLookInput) -> LastLookResult:
    """Run the lookup once. Then end the look, with or without an alert, or say when to repeat it."""
    recorded = await runtime.ledger.fetch_step(runtime.effect_address(params))
    if recorded is None or recorded.state not in (RecordState.UNDOING, RecordState.UNDONE):
        return LastLookResult()  # the saga was purged, or the ledger already knows of an effect
    receipt = _read_receipt(tool, params.key, recorded)
    if receipt is None:
        return LastLookResult()
    sighting = await _look_up(tool, runtime, params, recorded, receipt)

    now = activity.info().started_time
    retry_at = _find_retry_time(params, now)
    if sighting.error and retry_at:
        return LastLookResult(repeat_at=retry_at, was_seen=params.was_seen)
    if isinstance(sighting.result, Applied):
        if sighting.before is not None and not finds_generated_id(tool, receipt, sighting):
            return LastLookResult()
        if not sighting.mismatch:
            receipt = receipt.model_copy(update={"result": sighting.result.result})
    elif not (sighting.error and params.was_seen):
        return LastLookResult()
    if now < params.overdue_at:  # the provider may still be carrying out the compensation
        return LastLookResult(repeat_at=params.overdue_at, was_seen=True)

    later_steps = await _fetch_later_steps(runtime, params)
    if any(_has_same_effect(tool, receipt, step) for step in later_steps):
        return LastLookResult()
    if await _is_shared_with_another_saga(tool, runtime, params, receipt, sighting):
        return LastLookResult()
    # An unfinished call may yet return this effect. An unfinished undo may yet fail, and then alerts by itself.
    is_call_open = any(step.is_open_repeat for step in later_steps)
    if retry_at and (is_call_open or recorded.state is RecordState.UNDOING):
        return LastLookResult(repeat_at=retry_at, was_seen=True)
    await report_late_effect(runtime, params)
    return LastLookResult()


def _read_receipt(tool: AnyTool, key: str, recorded: RecordedStep) -> Receipt[Any, Any] | None:
    with suppress(_tool_values.UnreadableStepError):
        return _tool_values.read_receipt(tool, _tool_values.to_stored_step(key, recorded))
    return None


async def _look_up(
    tool: AnyTool, runtime: WorkerRuntime, params: StepRef, recorded: RecordedStep, receipt: Receipt[Any, Any]
) -> Sighting:
    """Check the system and run the lookup, within the time of one undo attempt."""
    stored = _tool_values.upgrade_step(tool, _tool_values.to_stored_step(params.key, recorded))
    attempt = create_read_only_attempt(compute_attempt_deadline(tool.undo_timeout), stored.before)
    limit = tool.undo_timeout / 2 if tool.system else tool.undo_timeout
    try:
        other_system = await _lookup.check_system(tool, runtime, receipt.call, attempt, limit=limit)
    except Exception as error:  # noqa: BLE001  (the lookup would be as likely to fail)
        return _lookup.to_failed_sighting(tool, attempt, error)
    return other_system or await _lookup.look_up_within(tool, runtime, receipt.call, attempt, limit=limit)


def _find_retry_time(params: LastLookInput, now: datetime) -> datetime | None:
    """Return when to repeat a look that has settled nothing, or None once that has gone on for too long."""
    if now >= params.overdue_at + timedelta(seconds=TIMINGS.lookup_retry_seconds):
        return None
    pause = max((now - params.due_at).total_seconds() / 2, TIMINGS.min_verify_poll_seconds)
    return now + timedelta(seconds=min(pause, TIMINGS.max_verify_poll_seconds))


async def _fetch_later_steps(runtime: WorkerRuntime, params: StepRef) -> list[_LaterStep]:
    saga = runtime.ledger_saga_id(params.saga)
    listed = await runtime.ledger.list_later_steps(runtime.effect_address(params))
    steps = list[_LaterStep]()
    for key, is_same_tool in listed:
        if recorded := await runtime.ledger.fetch_step(EffectAddress(saga, epoch=0, key=key, seq=())):
            steps.append(_LaterStep(key, recorded, is_same_tool))
    return steps


def _has_same_effect(tool: AnyTool, found: Receipt[Any, Any], step: _LaterStep) -> bool:
    """Return whether a later step has received the found effect, as a get-or-create does.

    A generated ID decides. Without one, an equal call counts, and so does one whose undo would name the same thing.
    """
    ids = set[object]()
    with suppress(Exception):  # a lookup's result may not suit the author's functions
        ids = list_generated_ids(tool, found)
    values = list(iter_values(_tool_values.to_stored_step(step.key, step.recorded).result))
    if ids and all(each in values for each in ids):
        return True
    later = _read_receipt(tool, step.key, step.recorded) if step.is_same_tool else None
    if later is None or (ids and not tool.effect_id):
        return False
    request = found.call.request
    identity = _fingerprints.identify_effect(tool, request, found.result)
    # A compensation without arguments names nothing, so all of its steps would have the same identity.
    if identity and (tool.effect_id or get_step_kind(tool).describe_undo(request, found.result)):
        return identity == _fingerprints.identify_effect(tool, later.call.request, later.result)
    return bool(later.call.request == request)


async def _is_shared_with_another_saga(
    tool: AnyTool, runtime: WorkerRuntime, params: StepRef, found: Receipt[Any, Any], sighting: Sighting
) -> bool:
    # Without `acts_on`, two steps conflict only if they share an effect.
    if not tool.acts_on and await runtime.ledger.conflict_of(params.key):
        return True
    if sighting.before is None:
        return False
    return await _lookup.has_twin(runtime, runtime.effect_address(params), found.result)
