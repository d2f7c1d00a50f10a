"""Counts the HTTP requests of one run's steps, and fails the planned one."""

import functools
import inspect
import threading
import time
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, NamedTuple

from rescind._core.adapters._functions import AnyFunction, is_async
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind.evidence import Unproven
from rescind.testing.saga._http._requests import LOST_RESPONSES, Failure, Injection, Request
from rescind.testing.saga._http._transports import use_hook
from rescind.testing.saga._names import INJECTED_PREFIX, UNDO_PREFIX

_OUTAGE_REQUESTS = 5
_OUTAGE_SECONDS = 20.0
"""An outage ends at either limit, because a client may retry with backoff for many minutes."""

_OUTAGES = (Failure.GATEWAY_TIMEOUT, Failure.UNAVAILABLE)
"""The failures that also answer a client's resends."""


class HttpFault(NamedTuple):
    """The request that fails in a run.

    Attributes:
        step: The display name of a step or a compensation.
        failure: What its client gets.
        write: The number of the write, starting at 1. None fails the step's lookup, after a lost response.
    """

    step: str
    failure: Failure
    write: int | None

    @property
    def is_in_undo(self) -> bool:
        """Whether the request is a compensation's."""
        return self.step.startswith(UNDO_PREFIX)


@dataclass(slots=True)
class HttpFaultRecord:
    """What happened around the failed request.

    Attributes:
        request: That request, or None if the run has not reached it.
        is_abandoned: The client did not allow the failure to be built.
        has_returned: The function that sent it returned normally.
        was_resent: That same call sent another request to its endpoint, which reached the provider.
        has_repeated_key: A write with an idempotency key reached the provider twice.
        was_looked_up: The step's lookup ran afterwards.
    """

    request: Request | None = None
    is_abandoned: bool = False
    has_returned: bool = False
    was_resent: bool = False
    has_repeated_key: bool = False
    was_looked_up: bool = False

    @property
    def was_ignored(self) -> bool:
        """Whether the function returned without making up for the failed request."""
        return self.has_returned and not self.was_resent


class _Outage:
    """Fails requests until it has reached one of its limits."""

    def __init__(self) -> None:
        self._requests = 0
        self._started: float | None = None

    def take_request(self) -> bool:
        """Return whether the next request fails."""
        self._started = self._started or time.monotonic()
        self._requests += 1
        return self._requests <= _OUTAGE_REQUESTS and time.monotonic() < self._started + _OUTAGE_SECONDS

    def end(self) -> None:
        self._requests = _OUTAGE_REQUESTS


class HttpInjector:
    """Watches the functions of one run's steps.

    Attributes:
        fault: The planned failure, if any.
        record: What became of it.
        writes: For each step and compensation, how many writes its first call to return has sent.
        commands: Which of those writes are Redis commands, each as its step and number.
        senders: The steps and compensations that have sent any request.
        lookup_senders: The steps whose lookups have.
    """

    def __init__(self, fault: HttpFault | None = None) -> None:
        self.fault = fault
        self.record = HttpFaultRecord()
        self.writes = dict[str, int]()
        self.commands = set[tuple[str, int]]()
        self.senders = set[str]()
        self.lookup_senders = set[str]()
        self._lock = threading.Lock()
        self._outage = _Outage()
        self._delivered_keys = set[Request]()
        self._has_lost_response = False

    def watch_call(self, function: Callable[[Any], Any], step: str) -> Callable[[Any], Any]:
        """Wrap the function of a step or a compensation."""
        return _wrap(function, lambda: self._observe_call(step))

    def watch_lookup(self, function: Callable[[Any], Any], step: str) -> Callable[[Any], Any]:
        """Wrap the lookup of a step."""
        return _wrap(function, lambda: self._observe_lookup(step))

    @contextmanager
    def _observe_call(self, step: str) -> Generator[None]:
        with _Call(self, step, is_lookup=False).activate() as call:
            yield
        self.writes.setdefault(step, call.writes)
        self.record.has_returned |= call.has_fault
        if self.fault == HttpFault(step, Failure.UNAVAILABLE, None) and not self._has_lost_response:
            self._has_lost_response = True
            raise Unproven(f"{INJECTED_PREFIX}: response lost")  # without a retry, the lookup decides

    @contextmanager
    def _observe_lookup(self, step: str) -> Generator[None]:
        if self.fault and self.fault.step == step and self.record.request:
            self.record.was_looked_up = True
        call = _Call(self, step, is_lookup=True)
        try:
            with call.activate():
                yield
        except Exception:
            # The lookup has let the error propagate, so a longer outage shows nothing more.
            if call.has_fault:
                self._outage.end()
            raise

    def handle_request(self, call: _Call, request: Request, *, can_fail: bool) -> Injection | None:
        """Count a call's request, and return its failure if it has one."""
        with self._lock:  # a call may send from several threads
            (self.lookup_senders if call.is_lookup else self.senders).add(call.step)
            call.writes += request.is_write
            if not (request.is_http or call.is_lookup):
                self.commands.add((call.step, call.writes))
            if not (can_fail and self.fault and self.fault.step == call.step):
                return None
            if call.is_lookup:
                return self._fail_lookup(call, request)
            if not request.is_write:
                return None
            injection = self._fail_write(call, request, self.fault)
            if injection is None or injection.is_applied:
                self._note_delivery(call, request, is_first=injection is not None)
            return injection

    def _fail_lookup(self, call: _Call, request: Request) -> Injection | None:
        if not (self._has_lost_response and self._outage.take_request()):
            return None
        call.has_fault = True
        self.record.request = self.record.request or request
        return Injection(Failure.UNAVAILABLE)

    def _fail_write(self, call: _Call, request: Request, fault: HttpFault) -> Injection | None:
        if self.record.request is None and call.writes == fault.write:
            call.has_fault = True
            self.record.request = request
            self._outage.take_request()
            return Injection(fault.failure, is_applied=fault.failure in LOST_RESPONSES)
        is_resend = call.has_fault and request == self.record.request
        if is_resend and fault.failure in _OUTAGES and self._outage.take_request():
            return Injection(fault.failure)
        return None

    def _note_delivery(self, call: _Call, request: Request, *, is_first: bool) -> None:
        failed = self.record.request
        if call.has_fault and not is_first and failed and failed.endpoint == request.endpoint:
            self.record.was_resent = True
        if request.has_key:
            self.record.has_repeated_key |= request in self._delivered_keys
            self._delivered_keys.add(request)


@dataclass(slots=True)
class _Call:
    """One call of a step's function, which is the hook for its requests.

    Attributes:
        writes: How many writes it has sent.
        has_fault: Whether one of its requests has failed.
        has_ended: A task that it has left behind, such as a client's background work, gets no faults.
    """

    injector: HttpInjector
    step: str
    is_lookup: bool
    writes: int = 0
    has_fault: bool = False
    has_ended: bool = False

    def choose_injection(self, request: Request, /) -> Injection | None:
        return None if self.has_ended else self.injector.handle_request(self, request, can_fail=True)

    def count(self, request: Request, /) -> None:
        if not self.has_ended:
            self.injector.handle_request(self, request, can_fail=False)

    def abandon(self) -> None:
        self.injector.record.is_abandoned = True

    @contextmanager
    def activate(self) -> Generator[_Call]:
        """Become the hook now, or in `watch_application_function` if the application's interceptors come first."""
        is_intercepted = get_activity_state().application_interceptors is not None
        token = _current_call.set(self)
        try:
            with nullcontext() if is_intercepted else use_hook(self):
                yield self
        finally:
            self.has_ended = True
            _current_call.reset(token)


_current_call = ContextVar[_Call | None]("rescind_watched_call", default=None)


def watch_application_function(function: AnyFunction) -> AnyFunction:
    """Wrap a function that an `undoable` step is about to call, below the interceptors, whose requests are not its."""
    call = _current_call.get()
    if call is None:
        return function

    async def wait_for(awaitable: Awaitable[object]) -> object:
        with use_hook(call):
            return await awaitable

    @functools.wraps(function)
    async def run_async(*args: object) -> object:
        return await wait_for(function(*args))

    @functools.wraps(function)
    def run(*args: object) -> object:
        with use_hook(call):
            value = function(*args)
        return wait_for(value) if inspect.isawaitable(value) else value

    return run_async if is_async(function) else run


def _wrap(function: Callable[[Any], Any], observe: Callable[[], Any]) -> Callable[[Any], Any]:
    """Run each call of a tool function in a new `observe()` block. A synchronous function stays synchronous."""

    async def call_async(argument: object) -> object:
        with observe():
            return await function(argument)

    def call(argument: object) -> object:
        with observe():
            return function(argument)

    return call_async if inspect.iscoroutinefunction(function) else call
