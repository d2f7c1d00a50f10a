"""Resources shared by the activity wrappers, and the invocation of tool functions."""

import asyncio
import contextvars
import copy
import functools
import inspect
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, TypeAlias

from pydantic import JsonValue
from temporalio import activity

from rescind._core._loop_lag import explain_lag
from rescind._core.adapters._activity_context import override_info, use_forward_activity_id
from rescind._core.adapters._application_calls import get_async_form, make_blocking
from rescind._core.adapters._result_checks import ReturnedFailure
from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._models import Absent, Applied, Call, Unknown
from rescind._core.contract._sensitive import find_sensitive_names
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool
from rescind._core.identity._verifier import ProofVerifier
from rescind._core.ledger._development import is_in_development
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._pool import build_connect_options
from rescind._core.ledger._results import EffectAddress
from rescind._core.ledger._turnstile import get_patience
from rescind._core.protocol._formatting import summarize_stored_step
from rescind._core.protocol._keys import get_foreign_namespace_id, make_effect_key
from rescind._core.protocol._payloads import StepRef
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.worker.runtime._application_calls import ApplicationCaller
from rescind._core.worker.runtime._attempt import (
    AttemptContext,
    auto_heartbeat,
    get_activity_state,
    mark_attempt_uncounted,
    set_current_attempt,
)
from rescind._core.worker.runtime._failures import (
    AsyncCompletionUnsupported,
    TooLate,
    convert_base_exceptions,
    overloaded_error,
    sanitize_error_messages,
)
from rescind._core.worker.runtime._ledger import StepStore, WorkerLedger
from rescind._core.worker.runtime._origin import get_original_identity
from rescind._core.worker.runtime._outage_log import create_lookup_log
from rescind.evidence._exception_utils import mark_stand_in

LookupResult: TypeAlias = Applied[Any] | Absent | Unknown

_LATE_RESULT_ATTRIBUTE = "rescind_late_result"

_FaultHook: TypeAlias = contextvars.ContextVar[Callable[[Callable[[Any], Any]], Callable[[Any], Any]] | None]

fault_injector: _FaultHook = contextvars.ContextVar("rescind_fault_injector", default=None)
"""Hook that injects faults between the ledger and the provider. Set only by saga tests."""

lookup_fault_injector: _FaultHook = contextvars.ContextVar("rescind_lookup_fault_injector", default=None)
"""The same hook for lookups."""


class _Unstated(int):
    """A default that equals its published number. `is` tells it from the same number that a user has passed."""


DEFAULT_THREADS: int = _Unstated(32)

_THREAD_WAIT_SECONDS = ATTEMPT_OVERHEAD.total_seconds() / 3
"""How long an attempt waits for a thread. The rest of the timeout margin is reserved for the ledger."""

MAX_UNDO_STEPS_PER_RUN = 200
"""Undoing this many steps takes about 1,200 of the 51,200 events that Temporal allows in a history."""


@dataclass
class _SharedResources:
    """What the first worker of a plugin opens and the last one closes."""

    worker_count: int = 0
    namespace_id: str | None = None
    ledger: WorkerLedger | None = None
    executor: ThreadPoolExecutor | None = None
    is_in_development: bool | None = None


class WorkerRuntime:
    """The tool catalogue, ledger client and thread pool of a running worker.

    Args:
        catalogue: The registered tools.
        dsn: The ledger's connection string.
        connections: Maximum number of ledger connections.
        threads: The size of the thread pool. With `DEFAULT_THREADS`, a worker's own pool takes its place.
        page: Maximum number of steps that one workflow run undoes.

    Attributes:
        proof_verifier: Set by the plugin if there is an operator policy.
        moved_systems: The option of `RescindPlugin`, which sets it.
        ignored_requests: The same.
        ledger_options: Further arguments of `WorkerLedger`. The plugin sets them before `open_for_worker`.
        broken_lookups: The tools whose lookup has outlasted a wait. `_outages.py` adds a tool, and `_lookup.py` removes
            it when its lookup works again.
        background_tasks: The waits that `_lock_activities.py` continues after their activity has returned. They are
            cancelled when the last worker stops.
        worker_executor: The pool that replaces Rescind's own, if any. `adopt_executor` sets it on one worker's copy of
            the runtime.
    """

    can_alert = True
    """False if the activities run without a Temporal server, as in `check_tool`."""

    def __init__(
        self,
        catalogue: Catalogue,
        dsn: str,
        *,
        connections: int,
        threads: int,
        page: int = MAX_UNDO_STEPS_PER_RUN,
    ) -> None:
        self.catalogue = catalogue
        self.undo_page_size = page
        self.proof_verifier: ProofVerifier | None = None
        self.moved_systems: dict[str, str] = {}
        self.ignored_requests: tuple[str, ...] = ()
        self.broken_lookups: set[str] = set()
        self.ledger_options: dict[str, Any] = {}
        self.background_tasks: set[asyncio.Task[None]] = set()
        self.get_lookup_log = functools.cache(create_lookup_log)
        self._dsn = dsn
        self._connections = connections
        self._thread_count = threads
        self._thread_slots = asyncio.Semaphore(self._thread_count)
        self.worker_executor: ThreadPoolExecutor | None = None
        self._resources = _SharedResources()
        self._lifecycle_lock = asyncio.Lock()

    def with_catalogue(self, catalogue: Catalogue) -> WorkerRuntime:
        """Return a runtime for one worker's tools that shares this one's ledger and threads.

        The copy is shallow. State that workers share must live in a mutable object, such as `_SharedResources`.
        """
        runtime = copy.copy(self)
        runtime.catalogue = catalogue
        return runtime

    def adopt_executor(self, executor: Executor | None) -> None:
        """Use the worker's `activity_executor`, if it is a thread pool and `threads` is not stated."""
        if isinstance(executor, ThreadPoolExecutor) and self._thread_count is DEFAULT_THREADS:
            self.worker_executor = executor

    @asynccontextmanager
    async def open_for_worker(
        self, namespace_id: str, *, held: bool = False
    ) -> AsyncGenerator[WorkerRuntime]:
        """Open the ledger and the thread pool, or share them with another worker in this process.

        With `held`, the caller connects the ledger and lifts its hold.

        Raises:
            rescind.ledger.LedgerError: The DSN is unusable or, without `held`, the ledger is. No activity was started.
        """
        async with self._lifecycle_lock:  # workers may start concurrently
            await self._open(namespace_id, held=held)
        try:
            yield self
        finally:
            async with self._lifecycle_lock:
                await self._close()

    async def _open(self, namespace_id: str, *, held: bool) -> None:
        if self._resources.worker_count and namespace_id != self._resources.namespace_id:
            raise RuntimeError("one RescindPlugin serves one namespace; create a separate plugin for each")
        if not self._resources.worker_count:
            self._resources.ledger = await self._connect_ledger(held=held)
            self._resources.executor = ThreadPoolExecutor(
                self._thread_count, thread_name_prefix="rescind-tool"
            )
            self._resources.namespace_id = namespace_id
            self._resources.is_in_development = None
        self._resources.worker_count += 1

    async def _connect_ledger(self, *, held: bool) -> WorkerLedger:
        if not self._dsn:
            raise LedgerUnavailable(
                "Cannot start the worker: no ledger DSN is configured. Pass RescindPlugin(ledger=...), set "
                "RESCIND_LEDGER_DSN, or run `rescind dev` in this folder",
                ran=False,
            )
        build_connect_options(self._dsn)  # rejects a malformed DSN
        ledger = WorkerLedger(self._dsn, connections=self._connections, **self.ledger_options)
        if held:
            ledger.hold = "The ledger or the sweeper's schedule (DescribeSchedule) has not responded yet."
            return ledger
        return await ledger.__aenter__()

    async def _close(self) -> None:
        self._resources.worker_count -= 1
        if not self._resources.worker_count and self._resources.ledger and self._resources.executor:
            for task in self.background_tasks:
                task.cancel()
            await asyncio.gather(*self.background_tasks, return_exceptions=True)
            self._resources.executor.shutdown(wait=False, cancel_futures=True)
            await self._resources.ledger.__aexit__(None, None, None)

    @property
    def ledger(self) -> WorkerLedger:
        """The open ledger."""
        if self._resources.ledger is None:
            raise RuntimeError("RescindPlugin is not running; start its worker first: the ledger is not open")
        return self._resources.ledger

    @property
    def is_in_development(self) -> bool | None:
        """Whether the process is in development, or None until `detect_development` has succeeded."""
        return self._resources.is_in_development

    async def detect_development(self) -> None:
        """Set `is_in_development` for all workers that share the connected ledger."""
        self._resources.is_in_development = await is_in_development(self.ledger)

    @property
    def steps(self) -> StepStore:
        """The store in which attempts are recorded."""
        return self.ledger.steps

    @property
    def namespace_id(self) -> str:
        """The ID of the worker's namespace."""
        if self._resources.namespace_id is None:
            raise RuntimeError("RescindPlugin is not running; start its worker first")
        return self._resources.namespace_id

    def ledger_saga_id(self, saga_id: str) -> str:
        """Return the saga's ledger ID, `<namespace ID>/<saga ID>`. A foreign saga's ID names its own namespace."""
        namespace_id = get_foreign_namespace_id(saga_id) or self._resources.namespace_id
        # The key of a step without a name is `<saga ID>/`, without a foreign saga's `elsewhere:<namespace ID>/`.
        return f"{namespace_id}/{make_effect_key(saga_id, '').removesuffix('/')}"

    def summarize_step(self, tool: str, request: JsonValue, origin: dict[str, JsonValue] | None) -> str:
        """Return the same step summary as the workflow, restoring the field order that jsonb discards."""
        definition = self.catalogue.get(tool)
        if definition and isinstance(request, dict):
            fields = definition.request_type.model_fields
            request = {name: request[name] for name in fields if name in request} | request
        return summarize_stored_step(
            tool, request, origin, find_sensitive_names(definition.request_type) if definition else ()
        )

    def effect_address(self, params: StepRef) -> EffectAddress:
        """Return the ledger address of a step's effect."""
        return EffectAddress(self.ledger_saga_id(params.saga), params.epoch, params.key, params.seq)

    async def fetch_origin(self, params: StepRef) -> StepOrigin | None:
        """Return where a step ran, or None if that is not recorded."""
        recorded = await self.ledger.fetch_step(self.effect_address(params))
        return recorded.origin if recorded else None

    @asynccontextmanager
    async def reserve_thread(self, tool: AnyTool) -> AsyncGenerator[None]:
        """Reserve a thread of Rescind's own pool if the tool needs one. Call this before recording the attempt.

        That pool may be smaller than the worker's number of slots. On a worker's own executor, calls queue as usual.

        Raises:
            ApplicationError: Type `Overloaded` if no thread became free in time. The attempt is not counted.
        """
        functions = (tool.forward, tool.compensate, tool.lookup, tool.check)
        is_async = all(function is None or inspect.iscoroutinefunction(function) for function in functions)
        if is_async or self.worker_executor:
            yield
            return
        try:
            async with asyncio.timeout(_THREAD_WAIT_SECONDS):
                await self._thread_slots.acquire()
        except TimeoutError:
            await mark_attempt_uncounted()
            raise overloaded_error(
                f"all {self._thread_count} threads of this worker are busy",
                "Increase RescindPlugin(threads=...) or start another worker",
            ) from None
        try:
            yield
        finally:
            self._thread_slots.release()

    async def run_tool_function(
        self, function: Callable[[Any], Any], argument: object, attempt: AttemptContext, *, limit: timedelta
    ) -> Any:
        """Run a tool function, in a thread if it is synchronous.

        Raises:
            TooLate: The call could overrun the attempt's deadline and was not made.
            TimeoutError: An async function exceeded `limit` and was cancelled, even if it then returned.
            Exception: The function's own error, with a sanitized message.
        """
        _enter_attempt(attempt)
        limit = fit_call_into_attempt(attempt, limit)
        executor = self.worker_executor or self._resources.executor
        assert executor is not None  # noqa: S101  (the runtime is open)
        caller = ApplicationCaller(attempt, executor, time.monotonic() + limit.total_seconds())
        attempt.caller = caller
        with (
            sanitize_error_messages(),
            convert_base_exceptions(),
            _reject_async_completion(),
            attempt.cancellation.report_cancellation() if attempt.cancellation else nullcontext(),
            override_info(get_original_identity()),
        ):
            if inspect.iscoroutinefunction(function):
                return await _await_with_timeout(limit, function(argument), attempt)
            if async_form := get_async_form(function):
                return await async_form(argument)
            return await caller.run_in_thread(function, [argument])

    async def call_lookup(
        self, lookup: Callable[[Any], Any], call: Call[Any], attempt: AttemptContext, *, limit: timedelta
    ) -> Any:
        """Run a lookup as `run_tool_function` does, with the activity ID of the call that it looks for."""
        _enter_attempt(attempt)
        lookup = with_fault_injection(lookup, lookup_fault_injector)
        with use_forward_activity_id():
            return await self.run_tool_function(lookup, call, attempt, limit=limit)


def with_fault_injection(
    function: Callable[[Any], Any], hook: _FaultHook = fault_injector
) -> Callable[[Any], Any]:
    """Wrap a tool function with the fault injection hook, if a test has set one."""
    inject_fault = hook.get()
    if inject_fault is None:
        return function
    async_form = get_async_form(function)
    return make_blocking(inject_fault(async_form)) if async_form else inject_fault(function)


def _enter_attempt(attempt: AttemptContext) -> None:
    """Make the attempt current, with what the activity knows about the recorded step."""
    attempt.forward_activity_id = get_activity_state().forward_activity_id
    set_current_attempt(attempt)


def _get_complete_async_error_type() -> type[BaseException]:
    try:
        activity.raise_complete_async()
    except BaseException as error:  # noqa: BLE001  (not an `Exception`, and it has no public name)
        return type(error)


_COMPLETE_ASYNC_ERROR = _get_complete_async_error_type()


@contextmanager
def _reject_async_completion() -> Generator[None]:
    """Reject asynchronous completion: the workflow would mistake the external result for a step result."""
    try:
        yield
    except _COMPLETE_ASYNC_ERROR:
        raise AsyncCompletionUnsupported(
            "asynchronous completion (`raise_complete_async`) needs `undoable_remote`, so the call counts as failed; "
            "the work that it started may still take effect. Declare it with `undoable_remote`, make it poll for its "
            "result, or let it return and wait for a signal in the workflow. If workflows are open, make the change "
            "under a new activity name behind workflow.patched()"
        ) from None


async def _await_with_timeout[T](limit: timedelta, work: Awaitable[T], attempt: AttemptContext) -> T:
    """Await `work` with a timeout, adding a message to the otherwise empty TimeoutError.

    A compensation gets more time while it has a thread running. That thread would finish its work all the same, and the
    retry would repeat it.
    """
    timeout = asyncio.timeout(None)
    loop = attempt.loop
    timer: asyncio.TimerHandle

    def expire() -> None:
        nonlocal timer
        if attempt.is_compensation and attempt.threads:
            timer = loop.call_later(limit.total_seconds(), expire)
        else:
            timeout.reschedule(loop.time())

    timer = loop.call_later(limit.total_seconds(), expire)
    try:
        async with timeout:
            result = await work
    except TimeoutError, ReturnedFailure:
        if not timeout.expired():
            raise
        raise mark_stand_in(TimeoutError(f"the call timed out after {limit.total_seconds():g} s")) from None
    finally:
        timer.cancel()
    if timeout.expired():
        raise build_late_return_error(result, limit)
    return result


def build_late_return_error(result: object, limit: timedelta) -> TimeoutError:
    """Return the timeout of a function that caught its cancellation and returned, perhaps halfway through."""
    message = f"the call timed out after {limit.total_seconds():g} s, and returned only when it was cancelled"
    error = mark_stand_in(TimeoutError(message))
    vars(error)[_LATE_RESULT_ATTRIBUTE] = result
    return error


def is_late_return(error: BaseException) -> bool:
    """Return whether `build_late_return_error` has built the error."""
    return _LATE_RESULT_ATTRIBUTE in vars(error)


def get_late_result(error: BaseException) -> Any:
    """Return what the function returned, given an error for which `is_late_return` holds."""
    return vars(error)[_LATE_RESULT_ATTRIBUTE]


def fit_call_into_attempt(attempt: AttemptContext, limit: timedelta) -> timedelta:
    """Return the time for a call that must end by the attempt's deadline, or raise `TooLate`.

    A call gets all of its `limit`, unless the event loop is blocked. No retry would then be quicker, so half suffices.
    """
    left = timedelta(seconds=attempt.deadline - time.monotonic())
    if left >= (limit / 2 if get_patience() > 1 else limit):
        return min(limit, left)
    message = (
        "the attempt started too late to meet its deadline (the worker was paused or overloaded); the call was not "
        "made"
    )
    raise TooLate(". ".join(filter(None, (message, explain_lag()))))


def get_call_timeout(tool: AnyTool) -> timedelta:
    """Return the call timeout that the workflow scheduled (a plan can override it), or else the tool's default."""
    scheduled = activity.info().start_to_close_timeout
    return scheduled - ATTEMPT_OVERHEAD if scheduled and scheduled > ATTEMPT_OVERHEAD else tool.timeout


def compute_attempt_deadline(limit: timedelta) -> float:
    """Return the monotonic deadline of an attempt that starts now. Call this first in the attempt."""
    return time.monotonic() + (limit + ATTEMPT_OVERHEAD).total_seconds()


async def shield_attempt[T](
    work: Coroutine[Any, Any, T],
    *,
    on_cancel: Callable[[], None] = lambda: None,
) -> T:
    """Run an attempt to completion with heartbeats, so that its effect is recorded even if it is cancelled."""
    with override_info(None), auto_heartbeat():
        task = asyncio.ensure_future(work)
        while not task.done():
            try:
                await asyncio.wait({task})
            except asyncio.CancelledError:
                on_cancel()
    return task.result()
