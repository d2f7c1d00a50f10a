"""The state of a running activity, and what a tool function reaches through it: before-images, time, heartbeats.

`ActivityState` belongs to one attempt of an activity, and `AttemptContext` to the tool functions that it runs. Both are
found through context variables. The module has four parts:

- The functions that tools call, such as `remember` and `time_left`.
- The count of attempts that made no call. It passes from one attempt to the next as the last heartbeat detail, which
  `HeartbeatRelay` adds and hides from the tool.
- Automatic heartbeats.
- `CancellationRelay`, which decides whether a cancellation interrupts the call.
"""

import asyncio
import dataclasses
import math
import time
from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NoReturn, cast

from pydantic import BaseModel, JsonValue
from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.exceptions import CancelledError
from temporalio.worker import ActivityInboundInterceptor, ActivityOutboundInterceptor

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_context import AttemptContext as AttemptContext  # noqa: PLC0414  (re-exported)
from rescind._core.adapters._activity_context import get_current_attempt, wait_if_awaitable
from rescind._core.adapters._activity_context import set_current_attempt as set_current_attempt  # noqa: PLC0414  (re-exported)
from rescind._core.adapters._functions import is_async
from rescind._core.adapters._lookup import parse_baseline
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.contract._sensitive import track_secrets
from rescind._core.contract._sentences import LOST_BEFORE_IMAGE_MARK
from rescind._core.contract._serialization import dump_request, parse_stored_model
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._restore_calls import RestoredStep
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._payloads import ForwardInput, StepNeedsApproval, StepResult
from rescind._core.protocol._step_facts import StepFacts, StepOrigin
from rescind._temporal_compat import create_thread_interrupter
from rescind.evidence import Unproven
from rescind.evidence._classification import NOTHING, UNKNOWN, StatedEvidence

LOST_BEFORE_IMAGE: JsonValue = {"$rescind": LOST_BEFORE_IMAGE_MARK}
"""The before-image of a step that was rebuilt from its workflow's history, and may or may not have stored one."""

LOST_BEFORE_IMAGE_MESSAGE = "the before-image was lost in a database failover"

_UNCOUNTED_ATTEMPTS_KEY = "rescind_idle"
"""Stored in the heartbeat details of running activities, so its value must not change."""


@dataclass(slots=True)
class Admission:
    """An attempt that the ledger allowed to make its call.

    `before` holds the before-image, and is empty if none is stored. `deadline` is monotonic.
    """

    address: EffectAddress
    step: RestoredStep
    before: list[JsonValue]
    deadline: float


@dataclass(slots=True, eq=False)
class RememberedAttempt:
    """What `AttemptMemory` keeps of an attempt, to restore it after a database failover.

    `StepStore` in `_ledger.py` sets `admission` and `recorded`, and `AttemptMemory` sets the other fields.

    Attributes:
        admission: The attempt, unless the ledger has not admitted it or it had no effect.
        recorded: This goes into the activity's `StepResult` instead, so that the history keeps it.
        expires: The monotonic time after which the attempt may be forgotten.
        reported_for: The latest repair to which the attempt was reported.
    """

    admission: Admission | None = None
    recorded: dict[str, JsonValue] = field(default_factory=dict[str, JsonValue])
    expires: float = math.inf
    reported_for: object = None

    def add_to_result(self, result: object) -> object:
        """Return an activity's result, with `recorded` if it is a step's."""
        return (
            result.model_copy(update={"recorded": self.recorded})
            if isinstance(result, StepResult)
            else result
        )


@dataclass(slots=True)
class ActivityState:
    """What a worker knows about one attempt of an activity. The activity's tasks and threads share it.

    Attributes:
        headers: The headers of the activity, which a remote compensation or lookup receives too.
        step_headers: The headers of a forward activity. Those that must not be stored are replaced by a checksum.
        missing_headers: The headers of the recorded step that could not be restored.
        restore_headers: Set if the undo must restore the step's headers itself. See `OriginHeaders.can_restore_late`.
        origin: That of the `StepRow` which this activity has read in order to retry, settle or undo the step.
            `_compensation.py` sets its `has_key` if a lookup proves that.
        forward_activity_id: The ID of the activity that ran the step, if this one settles or undoes it.
        calling_run_id: The run that scheduled such an activity, whose `activity.info()` names the step's run instead.
        approved_reason: The reason for which the step was approved.
        uncounted_attempts: The number of earlier attempts in which the worker did not call the tool.
        recorded_attempts: The number of attempts that the ledger counts, once it has recorded this forward attempt.
        heartbeat_loop: The event loop that sends the heartbeats, once Rescind manages them.
        heartbeat_details: The latest details that this or an earlier attempt sent.
        is_heartbeat_paused: Whether automatic heartbeats are left to the tool function.
        can_be_late: False in the checks of `rescind.testing`, whose faults never deliver a request late.
        follows_hidden_undo: True if such a check crashed an undo, and hid it from the ledger to force a repeat.
        memory: The attempt's writes to the ledger.
        wrapper_interceptors: The activity's instances of `WrapperInterceptor`, outermost first.
        application_interceptors: The chain of interceptors, if it is kept for the functions that the activity calls.
        client: See `get_client`.
        undo: The ledger, the step and its recorded facts, if this activity undoes a step.
    """

    headers: Mapping[str, Payload] = field(default_factory=dict[str, Payload])
    step_headers: Mapping[str, Payload | str] = field(default_factory=dict[str, Payload | str])
    missing_headers: tuple[str, ...] = ()
    restore_headers: Callable[[StepOrigin | None], Awaitable[Mapping[str, Payload]]] | None = None
    origin: StepOrigin | None = None
    forward_activity_id: str | None = None
    calling_run_id: str | None = None
    approved_reason: str | None = None
    uncounted_attempts: int = 0
    recorded_attempts: int | None = None
    heartbeat_loop: asyncio.AbstractEventLoop | None = None
    heartbeat_details: Sequence[Any] = ()
    is_heartbeat_paused: bool = False
    can_be_late: bool = True
    follows_hidden_undo: bool = False
    memory: RememberedAttempt = field(default_factory=RememberedAttempt)
    wrapper_interceptors: list[Any] = field(default_factory=list[Any])
    application_interceptors: ActivityInboundInterceptor | None = None
    client: Client | None = None
    undo: tuple[Ledger, EffectAddress, StepFacts] | None = None


_activity_state: ContextVar[ActivityState | None] = ContextVar("rescind_activity", default=None)


def start_activity_state() -> ActivityState:
    """Give the current context, and the tasks and threads that receive a copy of it, a new state."""
    state = ActivityState()
    _activity_state.set(state)
    return state


def get_activity_state() -> ActivityState:
    """Return the state of the running activity. Without the plugin, as in a unit test, it starts empty."""
    return _activity_state.get() or start_activity_state()


def get_client() -> Client:
    """Return the client for Rescind's activities. Unlike `activity.client()`, it follows a replaced `worker.client`."""
    return get_activity_state().client or activity.client()


async def remember[BeforeImageT: BaseModel](before: BeforeImageT) -> BeforeImageT:
    """Store the state that the call is about to overwrite. Use this in `async def` activities.

    Always continue with the returned image. While the outcome of an earlier attempt is unknown, the ledger keeps the
    first image, because a retry may have read that attempt's write.

    Args:
        before: The before-image, a Pydantic model.

    Returns:
        The stored image, or `before` itself outside a saga, such as in a unit test.

    Raises:
        rescind.ledger.EffectFenced: The saga abandoned this call. Nothing was stored, and the tool must not act.
    """
    attempt = get_current_attempt()
    if attempt is None:
        return before
    attempt.before = await attempt.store_before_image(_dump_before_image(before))
    return _parse_before_image(attempt.before, type(before))


def remember_blocking[BeforeImageT: BaseModel](before: BeforeImageT) -> BeforeImageT:
    """Store a before-image from a synchronous (`def`) activity. See `remember`."""
    attempt = get_current_attempt()
    if attempt is None:
        return before
    store = attempt.store_before_image(_dump_before_image(before))
    attempt.before = wait_if_awaitable(store)
    return _parse_before_image(attempt.before, type(before))


def remembered[BeforeImageT: BaseModel](model: type[BeforeImageT]) -> BeforeImageT | None:
    """Return the before-image stored by an attempt of this call, or None. Mainly useful in lookups.

    Args:
        model: The class of the stored image.
    """
    attempt = get_current_attempt()
    if attempt is None or attempt.before is None or parse_baseline(attempt.before):
        return None
    return _parse_before_image(attempt.before, model)


def time_left(default: float = 10.0) -> float:
    """Return the seconds until the attempt's deadline, for use as a client timeout.

    Args:
        default: The value to return outside a saga.
    """
    attempt = get_current_attempt()
    return default if attempt is None else max(0.1, attempt.deadline - time.monotonic())


def is_preview() -> bool:
    """Return True in the preview of an undo. A lookup must not write, in a preview or otherwise."""
    attempt = get_current_attempt()
    return attempt is not None and attempt.is_preview


def require_approval(reason: str) -> None:
    """Return if the step was approved for this reason. Otherwise end the attempt and request approval.

    Call it at most once in a tool's forward activity, before anything takes effect. The saga shows `reason` to
    approvers, even if the tool is pre-approved, and runs the activity again once they approve.

    Args:
        reason: What approvers must know. A different text needs a new approval, so leave out counts and times.

    Raises:
        rescind.evidence.Refused: The reason has not been approved. Do not catch this error.
    """
    reason = truncate_and_escape(reason) or "the tool requires approval"
    if get_activity_state().approved_reason != reason:
        raise StepNeedsApproval(reason)


def _dump_before_image(before: BaseModel) -> JsonValue:
    dumped = dump_request(before)
    track_secrets(type(before), dumped)
    return dumped


def _parse_before_image[BeforeImageT: BaseModel](
    stored: JsonValue, model: type[BeforeImageT]
) -> BeforeImageT:
    if stored == LOST_BEFORE_IMAGE:
        raise Unproven(LOST_BEFORE_IMAGE_MESSAGE)
    return parse_stored_model(model, stored)


def create_read_only_attempt(
    deadline: float, before: JsonValue = None, *, is_preview: bool = False
) -> AttemptContext:
    """Return the context of a function that may read the stored before-image, but may not call `remember`."""
    loop = asyncio.get_running_loop()
    return AttemptContext(before, _forbid_before_image, deadline, loop, is_preview=is_preview)


async def _forbid_before_image(_: JsonValue) -> JsonValue:
    raise TypeError("remember() is only available in the forward activity of a tool that is not read-only")


def counted_attempt_number() -> int:
    """Return the attempt number, excluding attempts that made no call."""
    return activity.info().attempt - get_activity_state().uncounted_attempts


async def mark_attempt_uncounted() -> None:
    """Record in the heartbeat details that this attempt made no call."""
    get_activity_state().uncounted_attempts += 1
    activity.heartbeat(*activity.info().heartbeat_details)
    await asyncio.sleep(0)  # let the event loop send the heartbeat


async def discount_earlier_attempts() -> None:
    """Restart the count once, because earlier attempts may have failed on a worker that could not decrypt them."""
    if not get_activity_state().uncounted_attempts and activity.info().attempt > 1:
        # `mark_attempt_uncounted` adds one, which makes this attempt the first that counts.
        get_activity_state().uncounted_attempts = activity.info().attempt - 2
        await mark_attempt_uncounted()


@contextmanager
def auto_heartbeat() -> Generator[None]:
    """Send heartbeats while the block runs, if the activity has a heartbeat timeout.

    The first one waits for a third of the timeout, so a short attempt sends none. An immediate one would cost a write
    on the server, and throttle the tool's own heartbeats.
    """
    state = get_activity_state()
    state.heartbeat_loop = asyncio.get_running_loop()
    state.heartbeat_details = activity.info().heartbeat_details
    interval = activity.info().heartbeat_timeout
    task = (
        asyncio.ensure_future(_heartbeat_forever(state, interval.total_seconds() / 3)) if interval else None
    )
    try:
        yield
    finally:
        if task:
            task.cancel()


@contextmanager
def prolong_attempt(patience: int) -> Generator[None]:
    """Keep an internal activity alive for `patience` times its heartbeat timeout, which otherwise ends it."""
    timeout = activity.info().heartbeat_timeout
    if patience == 1 or not timeout:
        yield
        return
    state = get_activity_state()
    state.heartbeat_details = activity.info().heartbeat_details
    ends_at = time.monotonic() + timeout.total_seconds() * (patience - 1)

    async def heartbeat() -> None:
        while time.monotonic() < ends_at:
            await asyncio.sleep(TIMINGS.loop_sample_seconds)
            activity.heartbeat(*state.heartbeat_details)

    activity.heartbeat(*state.heartbeat_details)  # the lag may already have used much of the timeout
    task = asyncio.ensure_future(heartbeat())
    try:
        yield
    finally:
        task.cancel()


async def _heartbeat_forever(state: ActivityState, seconds: float) -> NoReturn:
    while True:
        await asyncio.sleep(seconds)
        if not state.is_heartbeat_paused:
            activity.heartbeat(*state.heartbeat_details)


@contextmanager
def watch_own_heartbeats(
    attempt: AttemptContext, callback: Callable[[], None], *, manual: bool
) -> Generator[None]:
    """Run `callback` on the event loop for each heartbeat that a tool function sends in the block.

    With `manual`, automatic heartbeats pause, so that a function that stops sending its own times out.
    """
    state = get_activity_state()
    attempt.on_heartbeat = callback
    state.is_heartbeat_paused = manual
    try:
        yield
    finally:
        attempt.on_heartbeat = None
        state.is_heartbeat_paused = False


class HeartbeatRelay(ActivityOutboundInterceptor):
    """Forwards the heartbeats that Rescind manages to the worker's event loop. Other activities are unaffected.

    A wrapper is an async activity, so Temporal expects its heartbeats on the event loop, but its tool may run in a
    thread.
    """

    def __init__(self, outbound: ActivityOutboundInterceptor) -> None:
        super().__init__(outbound)
        self._state = get_activity_state()
        details = list(outbound.info().heartbeat_details)
        if details and isinstance(details[-1], dict) and _UNCOUNTED_ATTEMPTS_KEY in details[-1]:
            self._state.uncounted_attempts = cast("dict[str, int]", details.pop())[_UNCOUNTED_ATTEMPTS_KEY]
        self._details = details

    def info(self) -> activity.Info:
        """Return the activity info with only the tool's own heartbeat details."""
        info = self.next.info()
        has_marker = len(info.heartbeat_details) > len(self._details)
        return dataclasses.replace(info, heartbeat_details=self._details) if has_marker else info

    def heartbeat(self, *details: Any) -> None:
        """Send a heartbeat, and keep its details for the automatic ones."""
        state = self._state
        if state.heartbeat_loop is None:
            self.next.heartbeat(*details)
            return
        state.heartbeat_details = details
        marker = [{_UNCOUNTED_ATTEMPTS_KEY: state.uncounted_attempts}] if state.uncounted_attempts else []
        sent_details = (*state.heartbeat_details, *marker)
        state.heartbeat_loop.call_soon_threadsafe(self.next.heartbeat, *sent_details)
        attempt = get_current_attempt()
        if attempt and attempt.on_heartbeat:
            state.heartbeat_loop.call_soon_threadsafe(attempt.on_heartbeat)


class CallCancelled(StatedEvidence):
    """The forward function stopped because its activity was cancelled."""

    def __init__(self, *, has_started: bool) -> None:
        super().__init__(f"the activity was cancelled {'during' if has_started else 'before'} the call")
        self.evidence = UNKNOWN if has_started else NOTHING


class CancellationRelay:
    """Interrupts a forward function when its activity is cancelled, as Temporal would.

    A cancellation that only Rescind's heartbeats have fetched is held back until the function sends one itself. A
    `Tool` is interrupted only if it is async, sends heartbeats, and can resolve the unknown outcome.
    """

    def __init__(self, tool: AnyTool, params: ForwardInput) -> None:
        kind = get_step_kind(tool)
        self._is_enabled = kind.is_interruptible(tool)
        self._is_abandoned = not params.cancellable
        has_added_heartbeats = activity.info().heartbeat_timeout and not params.has_own_heartbeats
        # Whether a cancellation may reach the function. If not, its first own heartbeat changes that.
        self._is_listening = kind.keeps_temporal_semantics and not has_added_heartbeats
        self._is_requested = False  # a cancellation has arrived that should stop the function
        self._is_delivered = False  # the function has been interrupted, which happens at most once
        self._has_started = False  # the function was entered, so it may have taken effect
        self._has_heartbeat = False  # the function has sent a heartbeat itself
        self._interrupt: Callable[[], object] | None = None  # set while the function runs

    @property
    def has_interrupted_for_timeout(self) -> bool:
        """Whether the function was interrupted because Temporal had given up on the attempt, and not on request."""
        details = activity.cancellation_details()
        if not (self._is_delivered and details):
            return False
        return not (details.worker_shutdown or details.cancel_requested)

    def on_cancel(self) -> None:
        """Handle the cancellation of the activity. A saga requests one even for a call with `ABANDON`."""
        details = activity.cancellation_details()
        is_from_workflow = details is not None and details.cancel_requested
        is_ignored = self._is_abandoned and is_from_workflow
        if self._is_enabled and not is_ignored:
            self._is_requested = True
        # A local activity receives its workflow's request even without a heartbeat, so the request is held back until
        # the function sends one. Otherwise, if one of two concurrent calls failed, the rollback would interrupt the
        # other, which an operator might then have to settle.
        if not self._has_heartbeat and activity.info().is_local and is_from_workflow:
            return
        self._deliver()

    def on_heartbeat(self) -> None:
        """Handle a heartbeat that the function sent itself."""
        self._is_listening = True
        self._has_heartbeat = True
        self._deliver()

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return the function in a form that a cancellation stops, or prevents from starting."""
        if is_async(function):
            return self._wrap_async(function)
        allow_interrupts, raise_in_thread = create_thread_interrupter()

        def run_in_thread(*args: object) -> Any:
            with allow_interrupts(), self._interrupt_with(lambda: raise_in_thread(CancelledError)):
                return function(*args)

        return run_in_thread

    @contextmanager
    def report_cancellation(self) -> Generator[None]:
        """Raise `CallCancelled` if the block ends with the cancellation of its activity."""
        try:
            yield
        except asyncio.CancelledError, CancelledError:
            if not activity.is_cancelled():
                raise
            raise CallCancelled(has_started=self._has_started) from None

    def _wrap_async(self, function: Callable[..., Any]) -> Callable[..., Any]:
        async def run(*args: object) -> Any:
            task = asyncio.current_task()
            assert task is not None  # noqa: S101  (a coroutine runs in a task)
            try:
                with self._interrupt_with(lambda: task.cancel("Activity cancelled")):
                    return await function(*args)
            finally:
                if self._is_delivered:
                    task.uncancel()

        return run

    @contextmanager
    def _interrupt_with(self, interrupt: Callable[[], object]) -> Generator[None]:
        self._interrupt = interrupt
        try:
            if self._is_requested:
                raise CancelledError
            self._has_started = True
            yield
        finally:
            self._interrupt = None

    def _deliver(self) -> None:
        interrupt = self._interrupt  # read once, because the function's thread may reset it
        if interrupt is None or self._is_delivered:
            return
        if self._is_requested and self._is_listening:
            self._is_delivered = True
            interrupt()
