"""ASGI middleware that injects faults into a provider's calls."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from math import ceil
from typing import Any, Protocol

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from embedded.sandbox import wire
from embedded.sandbox.faults import BALLAST, HEADER, Fault, Meeting, told
from embedded.sandbox.plans import Plans
from embedded.sandbox.storage import seen_as_of

MOST = 1_000_000  # maximum request body size in bytes

Named = Callable[[str, str], str | None]
"""Maps a method and path to an operation name, or to None if exempt from faults."""


@dataclass
class Answer:
    """A buffered HTTP response."""

    status: int = 0
    headers: list[tuple[bytes, bytes]] = field(default_factory=list[tuple[bytes, bytes]])
    body: bytes = b""

    async def collect(self, message: Message) -> None:
        """Buffer an ASGI response message."""
        if message["type"] == "http.response.start":
            self.status, self.headers = message["status"], list(message.get("headers", []))
        else:
            self.body += message.get("body", b"")

    async def give(self, send: Send) -> None:
        """Send the response with a recomputed Content-Length."""
        headers = [(name, value) for name, value in self.headers if name.lower() != b"content-length"]
        length = (b"content-length", str(len(self.body)).encode())
        await send({"type": "http.response.start", "status": self.status, "headers": [*headers, length]})
        await send({"type": "http.response.body", "body": self.body})


def problem(status: int, code: str, message: str, **headers: str) -> Answer:
    """Build an error response in the fake providers' format."""
    body = json.dumps({"detail": {"code": code, "message": message}}).encode()
    extra_headers = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    return Answer(status, [(b"content-type", b"application/json"), *extra_headers], body)


Problem = Callable[[Fault, float], Answer]


def sandbox_problem(fault: Fault, seconds: float) -> Answer:
    """Build the fake providers' error response for a fault."""
    match fault:
        case Fault.REFUSE:
            return problem(403, "refused", "The provider refuses this call. Nothing was done.")
        case Fault.THROTTLED:
            return problem(
                429, "throttled", "Too many calls. Nothing was done.", retry_after=str(ceil(seconds))
            )
        case Fault.UNAVAILABLE:
            return problem(503, "unavailable", "Try again later.", retry_after=str(ceil(seconds)))
        case _:
            return problem(503, "unavailable", "Something went wrong on our side.")


class Keys(Protocol):
    """A provider's idempotency key store, as modified by faults."""

    async def keep(self, method: str, target: str, body: bytes, key: str, answer: Answer) -> None:
        """Store the response for this request and key."""
        ...

    async def forget(self, key: str) -> None:
        """Expire the key."""
        ...


class Misbehaving:
    """ASGI middleware that makes calls fail, hang or take effect late.

    Args:
        inner: The wrapped application.
        plans: The fault plans.
        named: Maps requests to operation names.
        problem: Builds the provider's error responses.
        keys: The key store that faults modify. If None, keys permanently keep the actual response.
    """

    def __init__(
        self,
        inner: ASGIApp,
        plans: Plans,
        named: Named,
        problem: Problem = sandbox_problem,
        keys: Keys | None = None,
    ) -> None:
        self._inner = inner
        self._plans = plans
        self._resolve_operation = named
        self._problem = problem
        self._keys = keys

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a call, passing it through unchanged if no fault applies."""
        operation = (
            self._resolve_operation(scope["method"], scope["path"]) if scope["type"] == "http" else None
        )
        if operation is None:
            await self._inner(scope, receive, send)
            return
        body = await read(receive)
        if body is None:
            return  # the client disconnected mid-request
        if len(body) > MOST:
            await problem(413, "too_large", f"A body has at most {MOST} bytes. Nothing was done.").give(send)
            return
        call = _BufferedCall(self._inner, scope, receive, send, body)
        try:
            header_fault = call.parse_fault_header()
        except ValueError as error:
            await problem(400, "unknown_fault", f"The header Sandbox-Fault: {error}. Nothing was done.").give(
                send
            )
            return
        line = f"{scope['method']} {scope['path']}"
        number, injected = await self._plans.arrive(
            operation, call.get_idempotency_key(), line, body, header_fault
        )
        try:
            await self._execute_call(call, injected)
        finally:  # log first, so that the entry is complete when the client gets the response
            acted = not call.is_read and 0 < call.actual_response.status < 400
            await self._plans.leave(number, call.actual_response.status or None, acted=acted)
        if injected is None:
            await call.actual_response.give(call.send)
        else:
            await self._send_fault_response(call, injected)

    async def _execute_call(self, call: _BufferedCall, injected: Meeting | None) -> None:
        """Do everything that precedes the response. The call has no further effect afterwards."""
        if injected is None:
            await call.call_provider()
            return
        if injected.fault.acts or injected.fault is Fault.STALE:
            if injected.fault is Fault.LATE:
                await call.wait_for_disconnect()
                await asyncio.sleep(injected.seconds)
            async with seen_as_of(injected.seconds if injected.fault is Fault.STALE and call.is_read else 0):
                await call.call_provider()
        if injected.fault in (Fault.HANG, Fault.HANG_AFTER):
            await call.wait_for_disconnect()
        if injected.fault is Fault.SLOW:
            await asyncio.sleep(injected.seconds)
        await self._apply_key_fault(call, injected)

    async def _apply_key_fault(self, call: _BufferedCall, injected: Meeting) -> None:
        key = call.get_idempotency_key()
        if self._keys is None or key is None or call.is_read:
            return
        if injected.fault is Fault.FORGET:
            await self._keys.forget(key)
        if injected.fault in (Fault.ERROR_BEFORE, Fault.ERROR_AFTER):
            problem = self._problem(injected.fault, injected.seconds)
            await self._keys.keep(call.scope["method"], call.scope["path"], call.body, key, problem)

    async def _send_fault_response(self, call: _BufferedCall, injected: Meeting) -> None:
        match injected.fault:
            case Fault.STALE | Fault.SLOW:
                await call.actual_response.give(call.send)
            case Fault.REFUSE | Fault.UNAVAILABLE | Fault.THROTTLED | Fault.ERROR_BEFORE | Fault.ERROR_AFTER:
                await self._problem(injected.fault, injected.seconds).give(call.send)
            case Fault.DROP_BEFORE | Fault.DROP_AFTER | Fault.FORGET | Fault.LATE:
                wire.cut(call.scope)
            case Fault.HANG | Fault.HANG_AFTER:
                pass  # the client has disconnected
            case Fault.GARBAGE:
                await Answer(200, [(b"content-type", b"application/json")], b'{"status": "bo').give(call.send)
            case Fault.NO_HTTP:
                wire.speak_no_http(call.scope)
            case Fault.HUGE:
                await huge(call.actual_response).give(call.send)


@dataclass
class _BufferedCall:
    """A buffered request and the provider's actual response."""

    inner: ASGIApp
    scope: Scope
    receive: Receive
    send: Send
    body: bytes
    actual_response: Answer = field(default_factory=Answer)

    @property
    def is_read(self) -> bool:
        """Whether the call is read-only. AWS's query API puts the action in the body."""
        return self.scope["method"] in ("GET", "HEAD") or self.body.startswith(b"Action=Describe")

    def get_header(self, name: str) -> str | None:
        """Return a header's value, or None if it is missing."""
        values = [value for key, value in self.scope["headers"] if key == name.encode()]
        return values[0].decode("latin-1") if values else None

    def get_idempotency_key(self) -> str | None:
        """Return the idempotency key from a lookup's path, or else from the header."""
        _, by_key, key = self.scope["path"].partition("/by-key/")
        return key if by_key else self.get_header("idempotency-key")

    def parse_fault_header(self) -> Meeting | None:
        """Return the fault requested by the header. Raise ValueError if it is invalid."""
        value = self.get_header(HEADER)
        return None if value is None else told(value)

    async def call_provider(self) -> None:
        """Run the provider and buffer its response."""
        sent = False

        async def replay_body() -> Message:
            nonlocal sent
            if sent:
                return await asyncio.Future[Message]()
            sent = True
            return {"type": "http.request", "body": self.body, "more_body": False}

        await self.inner(self.scope, replay_body, self.actual_response.collect)

    async def wait_for_disconnect(self) -> None:
        """Wait until the client disconnects."""
        while (await self.receive())["type"] != "http.disconnect":
            pass


async def read(receive: Callable[[], Awaitable[Message]]) -> bytes | None:
    """Return the request body, or None if the client disconnected. Buffering stops above `MOST` bytes."""
    body, more = b"", True
    while more:
        message = await receive()
        if message["type"] == "http.disconnect":
            return None
        if len(body) <= MOST:
            body += message.get("body", b"")
        more = message.get("more_body", False)
    return body


def huge(answer: Answer) -> Answer:
    """Pad a response with 3 MB, as an extra JSON field or as trailing text."""
    try:
        value: Any = json.loads(answer.body)
    except ValueError:
        value = None
    if isinstance(value, Mapping):
        body = json.dumps({**value, "ballast": BALLAST}).encode()
    else:
        body = answer.body + BALLAST.encode()
    # A 204 response cannot have a body.
    return Answer(200 if answer.status == 204 else answer.status, answer.headers, body)
