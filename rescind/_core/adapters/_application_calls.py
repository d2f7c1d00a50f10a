"""How an adapted tool calls the application's functions: on a worker, in the way that Temporal calls an activity.

An adapter is async code around such calls, so only the application's own function ever occupies a thread. That is why a
pool of one thread suffices.
"""

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Sequence
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary

from rescind._core.adapters._activity_context import get_current_attempt, wait_if_awaitable
from rescind._core.adapters._functions import AnyFunction, is_async

AsyncFunction = Callable[[Any], Coroutine[Any, Any, Any]]

_async_forms: WeakKeyDictionary[AnyFunction, AsyncFunction] = WeakKeyDictionary()

_is_blocking = ContextVar("rescind_is_blocking", default=False)
"""Whether a synchronous form was called outside a worker, as in a unit test. It then stays in the caller's thread."""


async def call_application(
    function: AnyFunction, args: Sequence[Any], *, is_forward: bool = False, is_undo: bool = False
) -> Any:
    """Call a function of a declaration. `is_forward` means that it is the step's activity, and `is_undo` its undo."""
    attempt = get_current_attempt()
    if attempt and attempt.caller:
        return await attempt.caller.call(function, args, is_forward=is_forward, is_undo=is_undo)
    if _is_blocking.get():
        return wait_if_awaitable(function(*args))
    value = function(*args) if is_async(function) else await asyncio.to_thread(function, *args)
    return await value if inspect.isawaitable(value) else value


def make_blocking(async_form: AsyncFunction) -> AnyFunction:
    """Return the synchronous form of an adapter. A worker runs `async_form` instead, and never cancels it."""

    def run(argument: Any) -> Any:
        if get_current_attempt():
            return wait_if_awaitable(async_form(argument))
        # Outside a worker, `call_application` then never suspends, so one `send` runs the coroutine to its end.
        token = _is_blocking.set(True)
        try:
            async_form(argument).send(None)
        except StopIteration as stop:
            return stop.value
        finally:
            _is_blocking.reset(token)
        raise AssertionError("without an attempt, an adapter awaits only `call_application`")

    _async_forms[run] = async_form
    return run


def get_async_form(function: AnyFunction) -> AsyncFunction | None:
    """Return the argument of the `make_blocking` call that returned this function, if any."""
    return _async_forms.get(function) if inspect.isfunction(function) else None
