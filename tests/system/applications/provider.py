"""An HTTP provider that keeps books, and a proxy that applies a fault to one request of an order."""

import asyncio
import json
import re
import uuid
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from urllib.parse import parse_qsl, urlsplit

from tests.support.faults.script import Script
from tests.system.applications.program import CLIENT_TIMEOUT_SECONDS, Entry


def build_response(status: int, body: object) -> bytes:
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    head = f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nContent-Length: {len(content)}\r\n"
    return f"{head}Connection: close\r\n\r\n".encode() + content


@dataclass(frozen=True)
class Fault:
    """What the client receives before its connection is closed, and what becomes of its request."""

    response: bytes = b""
    is_delivered: bool = True
    late_seconds: int = 0
    """How long after the client has given up the request reaches the provider."""


FAULTS = {
    "503 before": Fault(build_response(503, b"Service Unavailable"), is_delivered=False),
    "504 after": Fault(build_response(504, b"Gateway Timeout")),
    "200 without fields": Fault(build_response(200, {})),
    "200 without JSON": Fault(build_response(200, b"<html>OK</html>")),
    "lost response": Fault(),
    "late arrival": Fault(late_seconds=20),
}


@dataclass(frozen=True)
class Request:
    """A request to `/ORDER/COLLECTION`."""

    raw: bytes
    method: str
    order: str
    collection: str
    fields: Entry
    key: str | None

    @property
    def kind(self) -> str:
        """The request without its values, which is the same in every run."""
        query = f"?{'&'.join(self.fields)}" if self.method == "GET" and self.fields else ""
        return f"{self.method} {self.collection}{query}"


async def read_request(reader: asyncio.StreamReader) -> Request:
    head = await reader.readuntil(b"\r\n\r\n")
    method, target, rest = head.decode().split(" ", 2)
    headers = {name.lower(): value for name, value in re.findall(r"\n([\w-]+): (.*)\r", rest)}
    body = await reader.readexactly(int(headers.get("content-length", 0)))
    url = urlsplit(target)
    _, order, collection = url.path.split("/")
    fields = json.loads(body) if body else dict(parse_qsl(url.query))
    return Request(head + body, method, order, collection, fields, headers.get("idempotency-key"))


class Provider(Script):
    """Books an entry for `POST /ORDER/COLLECTION`, once for each idempotency key, and searches them for `GET`.

    An entry whose field `reverses` has the ID or key of another sets that one's status. Like a bank that is asked for
    a credit, the provider accepts any number of those.
    """

    def __init__(self) -> None:
        super().__init__(())
        self.books: dict[str, dict[str, list[Entry]]] = defaultdict(dict)
        self.declines: dict[str, Callable[[Entry], bool]] = {}

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            writer.write(build_response(*self._answer(await read_request(reader))))

    def _answer(self, request: Request) -> tuple[int, Entry]:
        books, fields = self.books[request.order], request.fields
        entries = books.get(request.collection, [])
        if request.method == "GET":
            return 200, {"entries": [entry for entry in entries if fields.items() <= entry.items()]}
        if request.order in self.declines and self.declines[request.order](fields):
            return 422, {"error": f"{request.collection}: declined"}
        if earlier := [entry for entry in entries if request.key and entry["key"] == request.key]:
            return 200, earlier[0]
        if "reverses" in fields:
            named = [
                each
                for part in books.values()
                for each in part
                if fields["reverses"] in (each["id"], each["key"] or each["id"])
            ]
            if not named:
                return 404, {"error": "there is no such entry to reverse"}
            named[0]["status"] = "reversed"
        entry = {"id": uuid.uuid4().hex, "key": request.key, "status": "active", **fields}
        books[request.collection] = [*entries, entry]
        return 200, entry


@dataclass
class Traffic:
    """One order's requests, each named like `POST refunds #1`, and the fault for one of them."""

    target: str | None
    fault: Fault | None
    requests: list[str] = field(default_factory=list)
    arrived: asyncio.Event = field(default_factory=asyncio.Event)
    done: asyncio.Event = field(default_factory=asyncio.Event)

    def record(self, kind: str) -> Fault | None:
        """Add a request, and return its fault."""
        number = 1 + sum(name.startswith(f"{kind} #") for name in self.requests)
        self.requests.append(f"{kind} #{number}")
        return self.fault if self.requests[-1] == self.target else None


class RequestProxy(Script):
    """Passes every request to the provider unchanged, except the one that its order's `Traffic` selects."""

    def __init__(self, provider: Provider) -> None:
        super().__init__(())
        self.traffic: dict[str, Traffic] = {}
        self._provider = provider

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            request = await read_request(reader)
            traffic = self.traffic[request.order]
            if not (fault := traffic.record(request.kind)):
                writer.write(await self._forward(request))
                return
            traffic.arrived.set()
            if fault.late_seconds:  # httpx leaves its socket open if it is cancelled while it times out
                await asyncio.sleep(CLIENT_TIMEOUT_SECONDS + fault.late_seconds)
            if fault.is_delivered:
                await self._forward(request)
            traffic.done.set()
            writer.write(fault.response)

    async def _forward(self, request: Request) -> bytes:
        reader, writer = await asyncio.open_connection("127.0.0.1", self._provider._port)
        with closing(writer):
            writer.write(request.raw)
            return await reader.read()


def get_url(server: Script) -> str:
    return f"http://127.0.0.1:{server._port}"
