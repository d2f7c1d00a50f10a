"""Wraps the public methods with which redis-py sends a command or a pipeline, and reads each reply.

A pipeline is lost if any of its replies is, because the client then sends all of it again. A command is noted only once
it has been sent, so the handshake that precedes it on a new connection is not taken for its reply.
"""

import sys
from contextlib import suppress
from http import HTTPStatus
from typing import Any
from weakref import WeakKeyDictionary

from rescind._core.wire._current_log import Method, Seam, get_open_log
from rescind._core.wire._meanings import list_packed_chunks
from rescind._core.wire._request_log import SentRequest

_latest = WeakKeyDictionary[object, SentRequest]()
"""The request whose replies each connection is reading."""


def list_seams() -> list[Seam]:
    """Return the methods of the synchronous client."""
    connection = sys.modules["redis.connection"].AbstractConnection
    return [(connection, "send_packed_command", _wrap_send), (connection, "read_response", _wrap_read)]


def list_async_seams() -> list[Seam]:
    """Return the methods of the asynchronous client."""
    connection = sys.modules["redis.asyncio.connection"].AbstractConnection
    return [
        (connection, "send_packed_command", _wrap_async_send),
        (connection, "read_response", _wrap_async_read),
    ]


def format_address(connection: Any) -> str:
    """Return the server of a connection. The path of a Unix socket is left out, like any other path."""
    return f"{connection.host}:{connection.port}" if hasattr(connection, "host") else "localhost"


def _note_request(connection: Any, command: object) -> None:
    with suppress(Exception):
        _latest.pop(connection, None)
        log = get_open_log()
        if log and (request := log.add_redis(format_address(connection), list_packed_chunks(command))):
            _latest[connection] = request


def _note_reply(connection: Any, error: BaseException | None) -> None:
    request = _latest.get(connection)
    if request is None:
        return
    names = {each.__name__ for each in type(error).__mro__}
    if error is None:
        request.status = request.status or HTTPStatus.OK
    elif names & {"ResponseError", "BusyLoadingError"}:  # the server has answered
        request.status = request.status or HTTPStatus.BAD_REQUEST
    else:
        request.status = None
        del _latest[connection]


def _wrap_send(send: Method) -> Method:
    def wrapper(connection: Any, command: object, *args: Any, **options: Any) -> Any:
        result = send(connection, command, *args, **options)
        _note_request(connection, command)
        return result

    return wrapper


def _wrap_async_send(send: Method) -> Method:
    async def wrapper(connection: Any, command: object, *args: Any, **options: Any) -> Any:
        result = await send(connection, command, *args, **options)
        _note_request(connection, command)
        return result

    return wrapper


def _wrap_read(read: Method) -> Method:
    def wrapper(connection: Any, *args: Any, **options: Any) -> Any:
        try:
            reply = read(connection, *args, **options)
        except BaseException as error:
            _note_reply(connection, error)
            raise
        _note_reply(connection, None)
        return reply

    return wrapper


def _wrap_async_read(read: Method) -> Method:
    async def wrapper(connection: Any, *args: Any, **options: Any) -> Any:
        try:
            reply = await read(connection, *args, **options)
        except BaseException as error:
            _note_reply(connection, error)
            raise
        _note_reply(connection, None)
        return reply

    return wrapper
