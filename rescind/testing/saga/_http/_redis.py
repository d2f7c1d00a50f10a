"""Loses the reply to a Redis command or pipeline that a repeat doubles, after the server has run it."""

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakSet

from rescind._core.wire._current_log import Method
from rescind._core.wire._meanings import find_doubling_command, list_packed_chunks
from rescind._core.wire._redis import format_address
from rescind.testing.saga._http._requests import Injection, Request
from rescind.testing.saga._names import INJECTED_PREFIX

type _ChooseInjection = Callable[[Request], Injection | None]

_doomed = WeakSet[object]()
"""The connections whose next reply is lost."""


def _note_command(choose: _ChooseInjection, connection: object, command: object) -> None:
    chunks = list_packed_chunks(command)
    if name := find_doubling_command(chunks):
        request = Request(
            method=name,
            host=format_address(connection),
            path="",
            operation="",
            identity=("", b"".join(chunks).decode("latin-1")),
            has_key=False,
            is_write=True,
            is_http=False,
        )
        if choose(request):
            _doomed.add(connection)


def _build_error() -> Exception:
    error: Exception = sys.modules["redis.exceptions"].ConnectionError(
        f"{INJECTED_PREFIX}: the reply was lost"
    )
    return error


def _wrap_send(choose: _ChooseInjection, send: Method) -> Method:
    def wrapper(connection: Any, command: object, *args: Any, **options: Any) -> None:
        send(connection, command, *args, **options)
        _note_command(choose, connection, command)

    return wrapper


def _wrap_async_send(choose: _ChooseInjection, send: Method) -> Method:
    async def wrapper(connection: Any, command: object, *args: Any, **options: Any) -> None:
        await send(connection, command, *args, **options)
        _note_command(choose, connection, command)

    return wrapper


def _wrap_read(_choose: _ChooseInjection, read: Method) -> Method:
    def wrapper(connection: Any, *args: Any, **options: Any) -> Any:
        if connection not in _doomed:
            return read(connection, *args, **options)
        _doomed.remove(connection)
        with suppress(Exception):
            read(connection, *args, **options)
        connection.disconnect()
        raise _build_error()

    return wrapper


def _wrap_async_read(_choose: _ChooseInjection, read: Method) -> Method:
    async def wrapper(connection: Any, *args: Any, **options: Any) -> Any:
        if connection not in _doomed:
            return await read(connection, *args, **options)
        _doomed.remove(connection)
        with suppress(Exception):
            await read(connection, *args, **options)
        await connection.disconnect()
        raise _build_error()

    return wrapper


REDIS_WRAPPERS: dict[str, dict[str, Callable[[_ChooseInjection, Method], Method]]] = {
    "redis.connection": {"send_packed_command": _wrap_send, "read_response": _wrap_read},
    "redis.asyncio.connection": {"send_packed_command": _wrap_async_send, "read_response": _wrap_async_read},
}
"""For the module of each client, the public methods of its connections."""
