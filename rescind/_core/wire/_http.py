"""Wraps the public methods with which `http.client`, httpcore and aiohttp write a request to an open connection.

They lie below every client's retries and redirects, and below the methods that mocks replace. urllib3, and so requests
and boto3, send through `http.client`.
"""

import http.client
import importlib
import selectors
import sys
from collections.abc import AsyncIterator, Generator, Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from rescind._core.wire._current_log import Method, Seam, get_open_log
from rescind._core.wire._meanings import cut_middle
from rescind._core.wire._request_log import RequestLog, SentRequest

_unanswered = WeakKeyDictionary[object, SentRequest]()
"""The request of each connection of `http.client`, and of each response of aiohttp, that awaits its status."""

_unread = WeakKeyDictionary[object, SentRequest]()
"""The request of each response of `http.client` or aiohttp, whose body may still break off."""

_starting = WeakKeyDictionary[object, tuple[bytes, bytes]]()
"""The method of a connection's request, and what it has sent, until the first part of its body is known."""

_used_sockets = WeakSet[object]()


def list_standard_seams() -> list[Seam]:
    """Return the methods of `http.client`."""
    connection = http.client.HTTPConnection
    return [
        (connection, "putrequest", _wrap_putrequest),
        (connection, "send", _wrap_send),
        (connection, "getresponse", _wrap_getresponse),
        (http.client.HTTPResponse, "read", _wrap_read),
    ]


def _wrap_putrequest(putrequest: Method) -> Method:
    def wrapper(connection: Any, method: str, *args: Any, **options: Any) -> Any:
        with suppress(Exception):
            _unanswered.pop(connection, None)
            _starting.pop(connection, None)
            if get_open_log() and not _was_closed_while_idle(connection.sock):
                _starting[connection] = (f"{method} ".encode(), b"")
        return putrequest(connection, method, *args, **options)

    return wrapper


def _was_closed_while_idle(sock: Any) -> bool:
    """httplib2 writes to such a connection and then resends. A new one may be readable because of TLS."""
    if sock is None or sock not in _used_sockets:
        return False
    with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
        selector.register(sock, selectors.EVENT_READ)
        return bool(selector.select(0))


def _wrap_send(send: Method) -> Method:
    def wrapper(connection: Any, data: Any) -> Any:
        result = send(connection, data)  # if this raises, the request is incomplete or was already noted
        if log := get_open_log():
            with suppress(Exception):
                _note_bytes(log, connection, data)
        return result

    return wrapper


def _note_bytes(log: RequestLog, connection: Any, data: Any) -> None:
    if connection not in _starting:
        return
    method, sent = _starting[connection]
    if not (sent or data.startswith(method)):  # a proxy's CONNECT
        return
    sent += cut_middle(data) if isinstance(data, bytes | bytearray | memoryview) else b" "  # pyright: ignore[reportUnknownArgumentType]  (a view of any format)
    head, _, body = sent.partition(b"\r\n\r\n")
    start, *lines = head.decode("latin-1").split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    if not body and ("transfer-encoding" in headers or headers.get("content-length", "0") != "0"):
        _starting[connection] = (method, sent)
        return
    del _starting[connection]
    verb, target, _ = start.split(" ")
    _unanswered[connection] = log.add_http(verb, target, headers, body)


def _wrap_getresponse(getresponse: Method) -> Method:
    def wrapper(connection: Any, *args: Any, **options: Any) -> Any:
        response = getresponse(connection, *args, **options)
        with suppress(Exception):
            if connection.sock is not None:
                _used_sockets.add(connection.sock)
            if request := _unanswered.pop(connection, None):
                request.status = response.status
                _unread[response] = request
        return response

    return wrapper


def _wrap_read(read: Method) -> Method:
    def wrapper(response: Any, *args: Any, **options: Any) -> Any:
        request = _unread.get(response)
        if request is None or response.isclosed():
            return read(response, *args, **options)
        with _noting_break(request):
            data = read(response, *args, **options)
        # A read of a given size raises nothing if the connection closes before the stated length.
        if response.isclosed() and response.length:
            request.note_broken_response()
        return data

    return wrapper


@contextmanager
def _noting_break(request: SentRequest | None) -> Generator[None]:
    try:
        yield
    except Exception:
        if request:
            request.note_broken_response()
        raise


@dataclass(frozen=True, slots=True)
class _CoreBody:
    """Passes on the body of httpcore's response to a write, and notes if it breaks off."""

    stream: Any
    request: SentRequest

    def __iter__(self) -> Iterator[bytes]:
        with _noting_break(self.request):
            yield from self.stream

    def close(self) -> None:
        self.stream.close()


@dataclass(frozen=True, slots=True)
class _AsyncCoreBody:
    """The same for an asynchronous connection."""

    stream: Any
    request: SentRequest

    async def __aiter__(self) -> AsyncIterator[bytes]:
        with _noting_break(self.request):
            async with aclosing(aiter(self.stream)) as parts:
                async for part in parts:
                    yield part

    async def aclose(self) -> None:
        await self.stream.aclose()


def list_core_seams(name: str) -> list[Seam]:
    """Return the methods of httpcore or its fork, which httpx imports only for its first client."""
    core = importlib.import_module(name)
    seams: list[Seam] = []
    for version in ("11", "2"):
        blocking, concurrent = (getattr(core, f"{each}HTTP{version}Connection") for each in ("", "Async"))
        if version == "11" or "handle_request" in vars(blocking):  # without h2, those are placeholders
            seams += [
                (blocking, "handle_request", _wrap_handle_request),
                (concurrent, "handle_async_request", _wrap_handle_async_request),
            ]
    return seams


def _note_core_request(request: Any) -> SentRequest | None:
    if log := get_open_log():
        with suppress(Exception):
            headers = {name.decode().lower(): value.decode("latin-1") for name, value in request.headers}
            is_in_memory = type(request.stream).__name__ == "ByteStream"  # any other can be read only once
            body = next(iter(request.stream), b"") if is_in_memory else b""
            return log.add_http(request.method.decode(), request.url.target.decode(), headers, body)
    return None


def _note_core_error(sent: SentRequest | None, error: Exception) -> None:
    if sent and type(error).__name__ in ("ConnectionNotAvailable", "LocalProtocolError"):  # it was not sent
        sent.is_write = False
        sent.target_hash = id(sent)
        sent.path_hash = None


def _wrap_handle_request(handle: Method) -> Method:
    def wrapper(connection: Any, request: Any) -> Any:
        sent = _note_core_request(request)
        try:
            response = handle(connection, request)
        except Exception as error:
            _note_core_error(sent, error)
            raise
        if sent:
            sent.status = response.status
            if sent.is_write:
                response.stream = _CoreBody(response.stream, sent)
        return response

    return wrapper


def _wrap_handle_async_request(handle: Method) -> Method:
    async def wrapper(connection: Any, request: Any) -> Any:
        sent = _note_core_request(request)
        try:
            response = await handle(connection, request)
        except Exception as error:
            _note_core_error(sent, error)
            raise
        if sent:
            sent.status = response.status
            if sent.is_write:
                response.stream = _AsyncCoreBody(response.stream, sent)
        return response

    return wrapper


def list_aiohttp_seams() -> list[Seam]:
    """Return the methods of aiohttp."""
    aiohttp = sys.modules["aiohttp"]
    return [
        (aiohttp.ClientRequest, "send", partial(_wrap_aiohttp_send, aiohttp.BytesPayload.as_bytes)),
        (aiohttp.ClientResponse, "start", _wrap_aiohttp_start),
        (aiohttp.ClientResponse, "read", _wrap_aiohttp_read),
    ]


def _wrap_aiohttp_send(read_bytes: Method, send: Method) -> Method:
    async def wrapper(request: Any, *args: Any, **options: Any) -> Any:
        response = await send(request, *args, **options)
        if log := get_open_log():
            with suppress(Exception):
                headers = {name.lower(): value for name, value in request.headers.items()}
                is_in_memory = isinstance(request.body, sys.modules["aiohttp"].BytesPayload)
                body = await read_bytes(request.body) if is_in_memory else b""
                _unanswered[response] = log.add_http(request.method, request.url.raw_path_qs, headers, body)
        return response

    return wrapper


def _wrap_aiohttp_start(start: Method) -> Method:
    async def wrapper(response: Any, *args: Any, **options: Any) -> Any:
        result = await start(response, *args, **options)
        with suppress(Exception):
            if request := _unanswered.pop(response, None):
                request.status = response.status
                _unread[response] = request
        return result

    return wrapper


def _wrap_aiohttp_read(read: Method) -> Method:
    async def wrapper(response: Any) -> Any:
        with _noting_break(_unread.get(response)):
            return await read(response)

    return wrapper
