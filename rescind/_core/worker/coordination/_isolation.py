"""Keeps sagas apart: admits steps and undos, waits for locks, and names the resources on which steps conflict.

An undo is a conflict if a later saga has changed the step's resource. These steps detect conflicts even without
`detect_conflicts=True`:

- A step with `lock=True` or `state=`.
- A step whose effect several sagas share, such as a group membership with an `effect_id`.
- A `Tool` that records the fields that it overwrites with `SetFields`.
- A `Tool` that stores the old value, and runs under a lock from `Saga(locks=...)`.
- An `undoable` step under a lock from `Saga(locks=...)`, if its lookup does not search by idempotency key.

`detect_conflicts=False` turns detection off. The undo of a call that was made before that option was added can still
stop with a conflict, and `rescind retry` then runs it.

If sagas deadlock on their locks, the one that began to wait last fails. Where possible, a saga that has already run an
irreversible step is spared, and another one fails instead.

An open saga keeps its locks while it waits for an approval, and across continue-as-new. If `rescind undo` undoes a
completed saga, the saga takes its locks again for the undo.

If a saga has rolled back but needs an operator for one of its steps, the locks of that step's `acts_on` are
quarantined. If the step declares no resources, all of the saga's locks are.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import replace
from datetime import timedelta

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._record_names import infer_record_names
from rescind._core.adapters._step_kind import TOOL_KIND, get_step_kind, has_state
from rescind._core.contract._errors import TAKEN_OVER_FAILURE_TYPE
from rescind._core.contract._sentences import ADVICE_PREFIX
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._client import Ledger, StaleRead
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import Blocked, BlockReason, EffectAddress, StepIsolation
from rescind._core.ledger._values import hash_text, list_lock_paths, list_step_paths
from rescind._core.protocol._keys import parse_saga_id, provider_undo_key, split_saga_id
from rescind._core.protocol._locks import (
    BLOCKED_FAILURE_TYPE,
    render_resources,
)
from rescind._core.protocol._payloads import FailedAttempt, ForwardInput
from rescind._core.protocol._states import SagaState
from rescind._core.temporal_reads import _workflow_status
from rescind._core.temporal_reads._workflow_status import (
    SagaWorkflowState,
    describe_workflow_or_none,
    is_run_open,
)
from rescind._core.worker.coordination._start_recovery import request_recovery
from rescind._core.worker.runtime._attempt import get_activity_state, get_client
from rescind._core.worker.runtime._failures import (
    TooLate,
    permanent_error,
    truncated_message,
)
from rescind._core.worker.runtime._ledger import StepStore
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.evidence import Conflict

_RETRY_DELAY = timedelta(milliseconds=500)

BLOCKER_MESSAGES = {
    BlockReason.LOCKED: "{resource} is locked by saga {saga}",
    BlockReason.QUEUED: "saga {saga} requested the lock on {resource} first",
    BlockReason.QUARANTINED: "{resource} is locked by saga {saga} and quarantined, because a step needs an operator",
    BlockReason.DEADLOCK: "deadlock: {resource} is locked by saga {saga}, which waits for this saga",
    BlockReason.PREDECESSOR: "the earlier saga {saga} with this workflow ID is neither committed nor undone yet",
    BlockReason.PREDECESSOR_STUCK: "the undo of the earlier saga {saga} with this workflow ID failed and is retried",
    BlockReason.RESTARTED: "saga {saga} has the same workflow ID",
    BlockReason.IN_FLIGHT: "saga {saga} is changing the same resource",
    BlockReason.DEPENDENT: "a later step of saga {saga}, which may depend on this one, is still being undone",
    BlockReason.NOT_HELD: "saga {saga} has not taken its declared locks yet",
}

REMEDIES = {
    BlockReason.QUARANTINED: "Resolve that step (see `rescind unresolved`) and start again",
    BlockReason.DEADLOCK: "Declare all resources up front with Saga(locks=[...])",
}
"""The advice for each reason that makes waiting pointless. A lock request with such a reason fails immediately."""


def build_step_isolation(tool: AnyTool, request: JsonValue) -> StepIsolation:
    """Return a step's resources and how they are protected."""
    detects_conflicts = tool.detect_conflicts
    if detects_conflicts is None and tool.lock:
        detects_conflicts = True
    permanent = tool.compensate is None or tool.stands(request)
    return StepIsolation(render_resources(tool, request), tool.lock, detects_conflicts, permanent=permanent)


async def admit_step[T](
    runtime: WorkerRuntime,
    tool: AnyTool,
    params: ForwardInput,
    request: JsonValue,
    begin: Callable[[StepIsolation], Awaitable[T | Blocked]],
) -> T:
    """Call `begin` with the step's resources, and fail the activity without using an attempt if it is blocked."""
    isolation = build_step_isolation(tool, request)

    def begin_as_owner(replaces: str | None) -> Awaitable[T | Blocked]:
        return begin(replace(isolation, replaces=replaces, declared_locks=params.declared_locks))

    result = await _outwait_running_call(lambda: call_as_current_execution(params.saga, begin_as_owner))
    if isinstance(result, Blocked) and result.state is SagaState.SEALED and not result.ahead:
        await recover_blocker(runtime, result)  # usually its workflow has completed since the last sweep
        result = await call_as_current_execution(params.saga, begin_as_owner)
    if not isinstance(result, Blocked):
        return result
    message = f"{describe_blocker(runtime, result, isolation.resources)}; nothing was sent"
    must_take = result.reason is BlockReason.NOT_HELD
    # A step whose input records no resources cannot wait for a lock.
    if params.resources is None or result.reason is BlockReason.IN_FLIGHT:
        await recover_blocker(runtime, result)
        raise waiting_error(message)
    # `saga/_locks.py` reads these details by position, waits for the resources and schedules the step again.
    resources = list(params.declared_locks if must_take else isolation.resources)
    details = (FailedAttempt(state=None), resources, must_take)
    raise ApplicationError(message, *details, type=BLOCKED_FAILURE_TYPE, non_retryable=True)


async def admit_undo[T](runtime: WorkerRuntime, begin: Callable[[], Awaitable[T | Blocked]]) -> T:
    """Call `begin`, which claims a saga or starts an undo attempt. If it is blocked, have Temporal retry later."""
    result = await _outwait_running_call(begin)
    if not isinstance(result, Blocked):
        return result
    if result.reason is not BlockReason.DEPENDENT:
        await recover_blocker(runtime, result)
    raise waiting_error(f"the undo waits because {describe_blocker(runtime, result)}; nothing was changed")


async def _outwait_running_call[T](call: Callable[[], Awaitable[T | Blocked]]) -> T | Blocked:
    """Repeat a ledger call for a short time while another saga's call on the same resource is in flight."""
    deadline = time.monotonic() + TIMINGS.neighbour_wait_seconds
    while True:
        result = await call()
        is_in_flight = isinstance(result, Blocked) and result.reason is BlockReason.IN_FLIGHT
        if not is_in_flight or time.monotonic() > deadline:
            return result
        await asyncio.sleep(TIMINGS.neighbour_wait_seconds / 10)


async def call_as_current_execution[T](
    saga: str, call: Callable[[str | None], Awaitable[T | Blocked]]
) -> T | Blocked:
    """Make a ledger call, on behalf of a saga that may share its workflow ID with another.

    The ledger cannot tell which of the two is current. If Temporal confirms that this saga is running, the call is
    repeated with the ID of the saga that it replaces. Otherwise the activity fails permanently.
    """
    result = await call(None)
    while isinstance(result, Blocked) and result.reason is BlockReason.RESTARTED:
        if not await _is_running(saga):
            raise permanent_error(
                f"the workflow of saga {saga} has ended, and saga {strip_namespace(result.saga)} has its workflow ID; "
                "nothing was sent",
                type=TAKEN_OVER_FAILURE_TYPE,
            )
        result = await call(result.saga)
    return result


async def _is_running(saga: str) -> bool:
    info = activity.info()
    client = get_client()
    workflow_id = split_saga_id(saga)[0]
    if info.workflow_id != workflow_id:  # a child saga can outlive its root
        root = await _workflow_status.describe_owner_workflow(client, saga)
        return root.state is SagaWorkflowState.RUNNING
    return is_run_open(await describe_workflow_or_none(client, workflow_id, info.workflow_run_id))


async def recover_blocker(runtime: WorkerRuntime, blocked: Blocked) -> None:
    """Commit or undo the blocking saga if its workflow has ended. Another namespace has its own sweeper."""
    namespace_id, _, saga = blocked.saga.partition("/")
    if namespace_id != runtime.namespace_id:
        return
    await request_recovery(get_client(), runtime, saga)
    if blocked.reason is BlockReason.PREDECESSOR and await _is_sealed_orphan(runtime, saga):
        await runtime.ledger.mark_orphaned(blocked.saga)


async def _is_sealed_orphan(runtime: WorkerRuntime, saga: str) -> bool:
    """Return whether a saga without a key is sealed, and Temporal no longer knows how its workflow ended."""
    rows = await runtime.ledger.look_again([runtime.ledger_saga_id(saga)])
    if parse_saga_id(saga).key or not any(row.state is SagaState.SEALED for row in rows):
        return False  # recovery undoes a keyed saga that its workflow did not commit
    owner = await _workflow_status.describe_owner_workflow(get_client(), saga)
    return owner.state is SagaWorkflowState.GONE


def describe_blocker(runtime: WorkerRuntime, blocked: Blocked, resources: Iterable[str] = ()) -> str:
    """Name the blocking saga and the contended one of the caller's `resources`."""
    contended = (
        name
        for name in resources
        for list_paths in (list_step_paths, list_lock_paths)
        if blocked.path in list_paths(runtime.namespace_id, name)
    )
    saga = blocked.saga.removeprefix(f"{runtime.namespace_id}/")
    return BLOCKER_MESSAGES[blocked.reason].format(resource=next(contended, blocked.name), saga=saga)


def waiting_error(message: str, delay: timedelta = _RETRY_DELAY) -> ApplicationError:
    """Build the retryable failure of an activity that waits for another saga."""
    return ApplicationError(message, FailedAttempt(state=None), type="WaitingForSaga", next_retry_delay=delay)


def format_conflict(saga: str, tool: AnyTool | None) -> str:
    """Describe a conflict with the saga that has this ledger ID."""
    message = (
        f"saga {strip_namespace(saga)} also wrote or relies on this step's resource, and the undo could remove its "
        "work. The undo is retried automatically if that saga is undone; otherwise waive the step or undo it manually"
    )
    if not tool or not _can_turn_off_detection(tool):
        return message
    kind = get_step_kind(tool)
    advice = (
        "declare writes=Increment(...) and then run `rescind retry` if the tool's calls "
        "never affect each other, as when each adds to a counter and its undo subtracts"
    )
    if not (tool.detect_conflicts or tool.lock):
        option = "acts_on=" if kind is TOOL_KIND else "writes=GetOrCreate(...)"
        advice += f", and otherwise state which calls do with {option}"
    return f"{message}{ADVICE_PREFIX}{kind.adapt_advice(tool, advice)}"


def _can_turn_off_detection(tool: AnyTool) -> bool:
    """Return whether it is worth suggesting that a tool is a counter."""
    kind = get_step_kind(tool)
    if (
        kind.lookup and not kind.lookup.is_keyed
    ):  # only the conflict protects a record that is found by its name
        return False
    if tool.effect_id or tool.resolve_resources or has_state(tool):  # these options exclude it
        return False
    # The calls of a bundled tool do affect each other.
    return not tool.forward.__module__.startswith(("rescind.tools.", "rescind.mcp."))


async def store_before_image(
    store: StepStore,
    at: EffectAddress,
    attempt: int,
    before: JsonValue,
    *,
    tool: AnyTool,
    request: JsonValue,
    reads: Collection[str],
) -> JsonValue:
    """Store a before-image. One that is or contains `SetFields` turns conflict detection on.

    `reads` names the attributes of the request that the tool has read so far.
    """
    fields: dict[str, JsonValue]
    resources: list[str] = []
    if tool.resolve_resources:
        resources = ["/".join(map(hash_text, name)) for name in tool.resolve_resources(before)]
        # The ledger keeps a step's first resources, but steps without a common field do not conflict.
        fields = {"$resource" if resources else "$nothing": None}
    else:
        fields = _find_set_fields(before)
        if fields and not tool.acts_on and tool.detect_conflicts is not False:
            resources = [hash_text(name) for name in infer_record_names(tool, request, reads, fields)]
    try:
        return await store.remember(at, attempt, before, fields=fields, resources=resources)
    except StaleRead as error:
        raise TooLate(str(error)) from None


def _find_set_fields(image: JsonValue) -> dict[str, JsonValue]:
    """Return the new values of all serialized `SetFields` in an image."""
    match image:
        case {"was": dict(was), "left": dict(left)} if was.keys() == left.keys():
            return left
        case dict():
            return _find_set_fields([*image.values()])
        case list():
            return {name: value for item in image for name, value in _find_set_fields(item).items()}
        case _:
            return {}


class StepConflict(Conflict):
    """A conflict with the step whose `Call.key` is `key`."""

    def __init__(self, message: str, key: str) -> None:
        super().__init__(message)
        self.key = key


class RunningUndo:
    """Gives the compensations of the PostgreSQL tools the ledger's facts about the undo that is running.

    Outside a saga's undo there are no facts, so `is_first_call` is False and no later step is found.
    """

    def __init__(self) -> None:
        self._undo = get_activity_state().undo

    @property
    def is_first_call(self) -> bool:
        """Whether no earlier call of the compensation can have taken effect."""
        if self._undo is None or get_activity_state().follows_hidden_undo:
            return False
        _, _, facts = self._undo
        return not (facts.unknown_undo or facts.undo)

    async def fetch_later_step(self, key: str) -> tuple[str | None, bool]:
        """Return the `undo_key` of the later step with this `Call.key`, and whether an operator has undone it."""
        if self._undo is None:
            return None, False
        ledger, at, _ = self._undo
        found = await ledger.find_later_step(at, key)
        if not found:
            return None, False
        effect_key, is_undone_by_operator = found
        return provider_undo_key(effect_key), is_undone_by_operator


async def attribute_conflict(ledger: Ledger, at: EffectAddress, error: Conflict) -> str:
    """Record the saga that a conflict waits for, if there is one, and return the message for operators."""
    if isinstance(error, StepConflict) and (saga := await ledger.record_conflict(at, error.key)):
        return (
            f"saga {strip_namespace(saga)} also wrote or relies on this step's resource, and the undo is retried "
            f"automatically if that saga is undone: {truncated_message(error)}"
        )
    return truncated_message(error)
