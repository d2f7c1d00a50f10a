"""Wraps the transports of the imported HTTP clients while any check runs, and passes a step's requests to its hook.

A wrapper acts only in a context that `use_hook` has set, so it leaves all other requests of the process alone.

Transports can be nested. For example, one that retries passes each request to one that opens a connection. The failure
belongs in the innermost, below the retries. A transport counts as innermost if its client knows that, or once it has
answered a request by itself, as a fake does, except for the hosts whose requests it has passed on. Other requests that
a transport sends, such as a fake's webhook, are not the step's.
"""

import functools
import sys
import threading
from collections.abc import Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias
from weakref import WeakKeyDictionary

from rescind.testing.saga._http._clients import CLIENTS, HttpClient, Urllib3
from rescind.testing.saga._http._redis import REDIS_WRAPPERS
from rescind.testing.saga._http._requests import Failure, Injection, Request
from rescind.testing.saga._names import INJECTED_PREFIX

_Method: TypeAlias = Callable[..., Any]


class RequestHook(Protocol):
    """Receives the requests of one call of a step's function."""

    def choose_injection(self, request: Request, /) -> Injection | None:
        """Count a request that is about to be sent, and return its failure if it has one."""

    def count(self, request: Request, /) -> None:
        """Count a request that has already been answered."""

    def abandon(self) -> None:
        """Leave out the run, because its failure could not be built."""


@dataclass(slots=True)
class _Scope:
    """Whose requests the current context sends.

    Attributes:
        hook: Their hook.
        outer: Inside a transport, the request that it may pass on.
        was_passed_on: Whether an inner transport has received `outer`.
    """

    hook: RequestHook
    outer: Request | None = None
    was_passed_on: bool = False


_scope = ContextVar[_Scope | None]("rescind_http_scope", default=None)


@contextmanager
def _use_scope(scope: _Scope | None) -> Generator[None]:
    token = _scope.set(scope)
    try:
        yield
    finally:
        _scope.reset(token)


@contextmanager
def use_hook(hook: RequestHook) -> Generator[None]:
    """Pass the block's requests to the hook. The application may have imported another client since the last block."""
    TRANSPORTS.wrap_imported_clients()
    with _use_scope(_Scope(hook)):
        yield


class Transports:
    """The wrapped methods, which concurrent checks share.

    Attributes:
        problems: Why a client gets no faults, by its name.
        answering: The classes whose method has answered a request by itself.
        passing_on: The classes whose method has passed a request on, each with that request's host.
    """

    def __init__(self) -> None:
        self.problems = dict[str, str]()
        self.answering = set[type]()
        self.passing_on = set[tuple[type, str]]()
        self._lock = threading.Lock()
        self._checks = 0
        self._originals = dict[_Method, tuple[type, str, Any]]()

    @contextmanager
    def allow_wrapping(self) -> Generator[None]:
        """Surround a check. When the last one ends, every method is restored."""
        with self._lock:
            self._checks += 1
        try:
            yield
        finally:
            with self._lock:
                self._checks -= 1
                if not self._checks:
                    self._restore()

    def wrap_imported_clients(self) -> None:
        """Wrap each method that is not wrapped yet, or that a mock has replaced since."""
        with self._lock:
            if not self._checks:  # an attempt can outlive its check
                return
            self._wrap(ThreadPoolExecutor, "submit", _wrap_submit)
            for client in CLIENTS:
                if _is_imported(client.module) and client.name not in self.problems:
                    try:
                        self._wrap_client(client)
                    except Exception as error:  # noqa: BLE001  (another version of the client may lack any name)
                        self.note_problem(client, error)
            for module, wrappers in REDIS_WRAPPERS.items():
                owner = (
                    getattr(sys.modules[module], "AbstractConnection", None) if _is_imported(module) else None
                )
                if owner and wrappers.keys() <= vars(owner).keys():
                    for name, wrap in wrappers.items():
                        self._wrap(owner, name, functools.partial(wrap, _choose_injection))

    def note_problem(self, client: HttpClient, error: Exception) -> None:
        """Stop injecting faults into a client that does not work as expected."""
        self.problems.setdefault(client.name, f"{type(error).__name__}: {error}")

    def _wrap_client(self, client: HttpClient) -> None:
        wrappers: dict[str, Callable[[HttpClient, type, _Method], _Method]]
        wrappers = {client.method: _wrap_send, client.async_method: _wrap_async_send}
        if isinstance(client, Urllib3):
            wrappers = {"getresponse": _wrap_getresponse, "request": _wrap_request}
        wrappers.pop("", None)
        transports = client.list_transports()
        methods = [(owner, name) for owner in transports for name in wrappers if name in vars(owner)]
        if missing := wrappers.keys() - {name for _, name in methods}:
            raise AttributeError(f"no transport has the method {min(missing)}")
        for owner, name in methods:
            self._wrap(owner, name, functools.partial(wrappers[name], client, owner))

    def _wrap(self, owner: type, name: str, wrap: Callable[[_Method], _Method]) -> None:
        original = vars(owner)[name]
        if original not in self._originals:
            wrapper = functools.wraps(original)(wrap(_bind_like_attribute(original)))
            self._originals[wrapper] = (owner, name, original)
            setattr(owner, name, wrapper)

    def _restore(self) -> None:
        for wrapper, (owner, name, original) in reversed(self._originals.items()):
            if vars(owner).get(name) is wrapper:  # a mock that has replaced it must stay
                setattr(owner, name, original)
        self._originals.clear()
        self.answering.clear()
        self.passing_on.clear()
        self.problems.clear()


TRANSPORTS = Transports()


def _choose_injection(request: Request) -> Injection | None:
    scope = _scope.get()
    return scope.hook.choose_injection(request) if scope else None


def _is_imported(name: str) -> bool:
    """Return whether a module has been imported completely. Another thread may still be running its code."""
    module = sys.modules.get(name)
    return module is not None and not getattr(module.__spec__, "_initializing", False)


def _bind_like_attribute(attribute: Any) -> _Method:
    """Return a function that calls a class's attribute on an instance. A mock that is no function gets no `self`."""

    def call(instance: object, /, *args: Any, **options: Any) -> Any:
        is_descriptor = hasattr(attribute, "__get__")
        return (attribute.__get__(instance, type(instance)) if is_descriptor else attribute)(*args, **options)

    return call


class _Exchange:
    """One request in the method of the transport class `owner`.

    Attributes:
        injection: Its failure, if it has one and this transport is the innermost.
        inner_scope: The scope in which the transport's own method runs.
    """

    def __init__(
        self, client: HttpClient, owner: type, arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> None:
        self.injection: Injection | None = None
        self.inner_scope: _Scope | None = None
        self._client = client
        self._owner = owner
        self._scope = scope = _scope.get()
        if scope is None or client.name in TRANSPORTS.problems:
            return
        try:
            request = client.read_request(*arguments, **options)
        except Exception as error:  # noqa: BLE001  (the request must be sent all the same)
            TRANSPORTS.note_problem(client, error)
            return
        if scope.outer and scope.outer.endpoint != request.endpoint:
            return
        scope.was_passed_on = True
        answers = owner in TRANSPORTS.answering and (owner, request.host) not in TRANSPORTS.passing_on
        if answers or client.is_last(owner):
            self.injection = scope.hook.choose_injection(request)
        else:
            self.inner_scope = _Scope(scope.hook, request)

    def note_response(self, response: object) -> None:
        """Count the request if the transport has answered it by itself. moto passes one on by returning None."""
        inner = self.inner_scope
        if inner is None or inner.outer is None:
            return
        if inner.was_passed_on or response is None:
            TRANSPORTS.passing_on.add((self._owner, inner.outer.host))
        else:
            TRANSPORTS.answering.add(self._owner)
            inner.hook.count(inner.outer)

    @contextmanager
    def guard_failure(self) -> Generator[None]:
        """Surround the building of a failure. If this version of the client does not allow it, the run is left out."""
        try:
            with _use_scope(None):
                yield
        except Exception as error:
            TRANSPORTS.note_problem(self._client, error)
            assert self._scope is not None  # noqa: S101  (only a scope's hook chooses a failure)
            self._scope.hook.abandon()
            raise ConnectionError(f"{INJECTED_PREFIX}: the request failed") from error


def _deliver(outcome: Any) -> Any:
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _wrap_send(client: HttpClient, owner: type, send: _Method) -> _Method:
    def wrapper(*arguments: Any, **options: Any) -> Any:
        exchange = _Exchange(client, owner, arguments, options)
        with _use_scope(exchange.inner_scope):
            if exchange.injection is None:
                response = send(*arguments, **options)
                exchange.note_response(response)
                return response
            if exchange.injection.is_applied:
                client.discard(send(*arguments, **options))
        with exchange.guard_failure():
            outcome = client.fail(exchange.injection.failure, *arguments, **options)
        return _deliver(outcome)

    return wrapper


def _wrap_async_send(client: HttpClient, owner: type, send: _Method) -> _Method:
    async def wrapper(*arguments: Any, **options: Any) -> Any:
        exchange = _Exchange(client, owner, arguments, options)
        with _use_scope(exchange.inner_scope):
            if exchange.injection is None:
                response = await send(*arguments, **options)
                exchange.note_response(response)
                return response
            if exchange.injection.is_applied:
                await client.discard_async(await send(*arguments, **options), *arguments[1:])
        with exchange.guard_failure():
            outcome = await client.fail_async(exchange.injection.failure, *arguments, **options)
        return _deliver(outcome)

    return wrapper


_pending_failures = WeakKeyDictionary[object, Callable[[_Method], Any]]()
"""For each connection of urllib3 whose request fails, the function that replaces `getresponse`."""


def _wrap_request(client: HttpClient, owner: type, send: _Method) -> _Method:
    def wrapper(*arguments: Any, **options: Any) -> Any:
        connection = arguments[0]
        _pending_failures.pop(connection, None)
        exchange = _Exchange(client, owner, arguments, options)
        injection = exchange.injection
        if injection is None:
            return send(*arguments, **options)

        def fail(getresponse: _Method | None = None) -> Any:
            if getresponse and injection.is_applied:
                client.discard(getresponse(connection))
            with exchange.guard_failure():
                outcome = client.fail(injection.failure, *arguments, **options)
            return _deliver(outcome)

        if injection.failure is Failure.CANNOT_CONNECT:
            return fail()
        _pending_failures[connection] = fail
        return send(*arguments, **options) if injection.is_applied else None

    return wrapper


def _wrap_getresponse(_client: HttpClient, _owner: type, getresponse: _Method) -> _Method:
    def wrapper(connection: object) -> Any:
        fail = _pending_failures.pop(connection, None)
        return fail(getresponse) if fail else getresponse(connection)

    return wrapper


def _wrap_submit(submit: _Method) -> _Method:
    """Follow a step into a thread pool, which copies no context. `run_in_executor` and boto3's transfers use one."""

    def wrapper(pool: object, function: _Method, /, *args: Any, **options: Any) -> Future[Any]:
        scope = _scope.get()
        future: Future[Any] = submit(
            pool, _use_scope(scope)(function) if scope else function, *args, **options
        )
        return future

    return wrapper
