"""For each HTTP client, the method that sends one request, and how that request fails as it would in production.

Every wrapped name is public. Stripe's SDK sends through requests, httpx or aiohttp, and both requests and boto3 send
through urllib3. No client is imported here: one that the application has not imported sends nothing.
"""

import asyncio
import errno
import http.client
import io
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any

from rescind.testing.saga._http._requests import Failure, Request
from rescind.testing.saga._names import INJECTED_PREFIX

_PAGE = (
    f"<html><body><h1>{INJECTED_PREFIX}</h1></body>"
    f"<Errors><Error><Code>Injected</Code><Message>{INJECTED_PREFIX}</Message></Error></Errors></html>"
).encode()
"""A gateway's page, because a step could take JSON for its provider's own answer. EC2's parser needs `Errors`."""

_HEADERS = {"Content-Type": "text/html", "Content-Length": str(len(_PAGE))}


class HttpClient:
    """A client whose transport has one method that takes a request and returns its response.

    Attributes:
        name: What the report calls the client.
        module: The module that the application must have imported.
        method: The transport's synchronous method, if it has one.
        async_method: Its asynchronous method, if it has one.
    """

    name: str
    module: str
    method = ""
    async_method = ""

    @property
    def library(self) -> Any:
        """The imported module."""
        return sys.modules[self.module]

    def list_transports(self) -> list[type]:
        """Return the classes whose methods are wrapped."""
        raise NotImplementedError

    def is_last(self, _owner: type, /) -> bool:
        """Return whether the method of this class is known to pass no request on to another wrapped one."""
        return False

    def read_request(self, _transport: Any, request: Any, /, *_args: Any, **_options: Any) -> Request:
        """Describe the request, given the arguments of the transport's method."""
        raise NotImplementedError

    def discard(self, response: Any, /) -> None:
        """Close a real response. Read it first if it has a length, because a stream of events may never end."""
        raise NotImplementedError

    def fail(self, failure: Failure, transport: Any, /, *args: Any, **options: Any) -> Any:
        """Return the response that the client gets, or the exception to raise."""
        raise NotImplementedError

    async def discard_async(self, response: Any, /, *args: Any) -> None:
        """Like `discard`, with the further arguments of the asynchronous method."""
        raise NotImplementedError

    async def fail_async(self, failure: Failure, transport: Any, /, *args: Any, **options: Any) -> Any:
        """Like `fail`, for the asynchronous method."""
        return self.fail(failure, transport, *args, **options)


class Httpx(HttpClient):
    """httpx, or its fork httpx2, with any transport."""

    method = "handle_request"
    async_method = "handle_async_request"

    def __init__(self, module: str) -> None:
        self.name = self.module = module

    def list_transports(self) -> list[type]:
        """See base class."""
        return [
            *_iter_subclasses(self.library.BaseTransport),
            *_iter_subclasses(self.library.AsyncBaseTransport),
        ]

    def is_last(self, owner: type, /) -> bool:
        """The library's own transports either open a connection or call a fake."""
        return owner.__module__.partition(".")[0] == self.module

    def read_request(self, _transport: Any, /, request: Any, *_args: Any, **_options: Any) -> Request:
        """See base class."""
        body = b""
        with suppress(self.library.RequestNotRead):
            body = request.content
        return Request.read(request.method, request.url, request.headers, body)

    def discard(self, response: Any, /) -> None:
        """See base class."""
        if "content-length" in response.headers:
            response.read()
        response.close()

    async def discard_async(self, response: Any, /, *_args: Any) -> None:
        """See base class."""
        if "content-length" in response.headers:
            await response.aread()
        await response.aclose()

    def fail(self, failure: Failure, _transport: Any, /, *_args: Any, **_options: Any) -> Any:
        """See base class."""
        httpx = self.library
        if failure.status:
            return httpx.Response(failure.status.value, headers=_HEADERS, content=_PAGE)
        errors = {
            Failure.READ_TIMEOUT: httpx.ReadTimeout,
            Failure.DISCONNECTED: httpx.RemoteProtocolError,
            Failure.CANNOT_CONNECT: httpx.ConnectError,
        }
        return errors[failure](_describe(failure))


class Urllib3(HttpClient):
    """urllib3 2, whose connection sends in `request` and receives in `getresponse`. Its pool has the retries."""

    name = module = "urllib3"

    def list_transports(self) -> list[type]:
        """See base class."""
        if self.library.__version__.startswith("1."):
            raise NotImplementedError("version 1 is not supported")
        return [self.library.connection.HTTPConnection]

    def is_last(self, _owner: type, /) -> bool:
        """See base class."""
        return True

    def read_request(
        self,
        connection: Any,
        /,
        method: str,
        url: str,
        body: Any = None,
        headers: Any = None,
        **_options: Any,
    ) -> Request:
        """See base class."""
        url = f"//{connection.host}:{connection.port}{url}" if url.startswith("/") else url
        return Request.read(method, url, headers or {}, body)

    def discard(self, response: Any, /) -> None:
        """See base class."""
        if "content-length" in response.headers:
            response.drain_conn()
        response.close()

    def fail(self, failure: Failure, connection: Any, /, method: str, *_args: Any, **options: Any) -> Any:
        """See base class."""
        connection.close()
        if failure.status:
            return self.build_response(failure.status, method, preload=options.get("preload_content", True))
        if failure is Failure.CANNOT_CONNECT:
            error = self.library.exceptions.NewConnectionError(connection, _describe(failure))
            error.__cause__ = ConnectionRefusedError(errno.ECONNREFUSED, _describe(failure))
            return error
        error_type = TimeoutError if failure is Failure.READ_TIMEOUT else http.client.RemoteDisconnected
        return error_type(_describe(failure))

    def build_response(self, status: HTTPStatus, method: str, *, preload: bool = False) -> Any:
        """Parse the gateway's page as `http.client` does, so that reading it releases the connection."""
        parsed = http.client.HTTPResponse(_ReceivedBytes(_format_response(status)), method=method)  # type: ignore[arg-type]  # (it only calls `makefile`)
        parsed.begin()
        return self.library.HTTPResponse(
            parsed,
            headers=_HEADERS,
            status=status.value,
            reason=status.phrase,
            preload_content=preload,
            original_response=parsed,
            request_method=method,
        )


class Requests(HttpClient):
    """An adapter of requests that answers by itself, as those of `responses` and `requests-mock` do."""

    name = module = "requests"
    method = "send"

    def list_transports(self) -> list[type]:
        """See base class."""
        return list(_iter_subclasses(self.library.adapters.BaseAdapter))

    def read_request(self, _adapter: Any, /, request: Any, *_args: Any, **_options: Any) -> Request:
        """See base class."""
        return Request.read(request.method, request.url, request.headers, request.body)

    def discard(self, response: Any, /) -> None:
        """See base class."""
        response.close()

    def fail(self, failure: Failure, _adapter: Any, /, request: Any, *_args: Any, **_options: Any) -> Any:
        """See base class."""
        requests = self.library
        if failure.status:
            raw = Urllib3().build_response(failure.status, request.method)
            return requests.adapters.HTTPAdapter().build_response(request, raw)
        error_type = requests.ReadTimeout if failure is Failure.READ_TIMEOUT else requests.ConnectionError
        return error_type(_describe(failure), request=request)


class Moto(HttpClient):
    """moto's `mock_aws`, which answers boto3 below its retries, but before it opens a connection."""

    name = "moto"
    module = "moto.core.botocore_stubber"
    method = "__call__"

    def list_transports(self) -> list[type]:
        """See base class."""
        return [self.library.BotocoreStubber]

    def read_request(self, _stubber: Any, /, *_args: Any, request: Any, **_options: Any) -> Request:
        """See base class."""
        return Request.read(request.method, request.url, request.headers, request.body)

    def discard(self, _response: Any, /) -> None:
        """The response is already complete."""

    def fail(self, failure: Failure, _stubber: Any, /, *_args: Any, request: Any, **_options: Any) -> Any:
        """See base class."""
        botocore = sys.modules["botocore"]
        if failure.status:
            raw = Urllib3().build_response(failure.status, request.method)
            return botocore.awsrequest.AWSResponse(request.url, failure.status.value, _HEADERS, raw)
        errors = {
            Failure.READ_TIMEOUT: botocore.exceptions.ReadTimeoutError,
            Failure.DISCONNECTED: botocore.exceptions.ConnectionClosedError,
            Failure.CANNOT_CONNECT: botocore.exceptions.EndpointConnectionError,
        }
        return errors[failure](endpoint_url=f"{request.url} ({_describe(failure)})")


class Aiohttp(HttpClient):
    """aiohttp 3, below its middlewares. Its session calls `send` with a connection, and then `start` on the result."""

    name = module = "aiohttp"
    async_method = "send"

    def list_transports(self) -> list[type]:
        """See base class."""
        return [self.library.ClientRequest]

    def is_last(self, _owner: type, /) -> bool:
        """See base class."""
        return True

    def read_request(self, request: Any, /, *_args: Any, **_options: Any) -> Request:
        """See base class."""
        is_in_memory = isinstance(request.body, self.library.BytesPayload)
        body = request.body.decode("latin-1") if is_in_memory else b""
        return Request.read(request.method, request.url, request.headers, body)

    async def discard_async(self, response: Any, /, *args: Any) -> None:
        """See base class."""
        async with response:
            await response.start(*args)
            if "content-length" in response.headers:
                await response.read()

    async def fail_async(self, failure: Failure, request: Any, /, *args: Any, **_options: Any) -> Any:
        """See base class."""
        aiohttp = self.library
        (connection,) = args
        connection.close()
        if failure.status:
            return await self._fetch_page(failure.status, request)
        if failure is Failure.CANNOT_CONNECT:
            refused = ConnectionRefusedError(errno.ECONNREFUSED, _describe(failure))
            return aiohttp.ClientConnectorError(request.connection_key, refused)
        is_timeout = failure is Failure.READ_TIMEOUT
        return (aiohttp.SocketTimeoutError if is_timeout else aiohttp.ServerDisconnectedError)(
            _describe(failure)
        )

    async def _fetch_page(self, status: HTTPStatus, request: Any) -> Any:
        """Get the gateway's page from a Unix socket, because aiohttp has no public way to build a response."""

        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(_format_response(status))
            writer.close()

        async def skip_start(_connection: object) -> Any:
            return response

        with tempfile.TemporaryDirectory() as folder:
            path = str(Path(folder, "gateway"))
            connector = self.library.UnixConnector(path)
            async with (
                await asyncio.start_unix_server(answer, path),
                self.library.ClientSession(connector=connector) as session,
            ):
                response = await session.request(request.method, request.url)
                await response.content.wait_eof()
        response.start = skip_start
        return response


CLIENTS = (Httpx("httpx"), Httpx("httpx2"), Urllib3(), Requests(), Moto(), Aiohttp())


class _ReceivedBytes:
    """The part of a socket from which `http.client` reads a response."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def makefile(self, _mode: str) -> io.BytesIO:
        return io.BytesIO(self._data)


def _format_response(status: HTTPStatus) -> bytes:
    headers = "".join(f"{name}: {value}\r\n" for name, value in _HEADERS.items())
    return f"HTTP/1.1 {status.value} {status.phrase}\r\n{headers}\r\n".encode() + _PAGE


def _describe(failure: Failure) -> str:
    return f"{INJECTED_PREFIX}: the request {failure.value}"


def _iter_subclasses(base: type) -> Iterator[type]:
    subclasses: list[type] = base.__subclasses__()
    for subclass in subclasses:
        yield subclass
        yield from _iter_subclasses(subclass)
