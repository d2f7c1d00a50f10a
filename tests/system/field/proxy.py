"""A TCP proxy that loses or delays one write of a chosen user. It knows just enough of each protocol to find it."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal

from tests.support.faults.script import Script

Protocol = Literal["http", "postgres", "redis", "mysql", "mongodb", "s3"]

_USER = re.compile(rb"usr\d{6}[a-z]")
_WRITES: dict[Protocol, bytes] = {
    "http": rb'^DELETE |"passenger":',
    "postgres": rb"COMMIT\x00",
    "redis": rb"^\*\d+\r\n\$\d+\r\n(SET|DEL|EVAL|SADD|SREM|XADD|XDEL)\r",
    "mysql": rb"\x03COMMIT$",
    "mongodb": rb"\x02update\x00",
    "s3": rb"^(PUT|DELETE) ",
}
_PATIENT_CLIENTS = ("postgres", "mysql", "mongodb", "s3")
"""By default, these wait for a response for a minute or forever."""

_READ_SIZE = 65536


@dataclass(frozen=True)
class Fault:
    """What happens to a user's first write, which is the call, or to the second, which is the compensation."""

    loses: Literal["request", "response"] | None = None
    late_seconds: int = 0
    """How long after the client has given up the request reaches the server."""
    write: int = 1


@dataclass
class Injection:
    """A fault for one user, and what became of it."""

    fault: Fault
    on_arrival: Callable[[], Awaitable[None]]
    """Runs while the proxy holds the write."""
    writes: int = 0
    response: bytes = b""
    """What the server answered to a client that was no longer there."""
    done: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def has_arrived(self) -> bool:
        return self.writes >= self.fault.write


class FaultyProxy(Script):
    """Passes everything to a loopback port unchanged, except the writes that `injections` selects."""

    def __init__(self, protocol: Protocol, server_port: int) -> None:
        super().__init__(())
        self.injections: dict[str, Injection] = {}
        self._protocol, self._server_port = protocol, server_port

    @property
    def port(self) -> int:
        return self._port

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            server_reader, server_writer = await asyncio.open_connection("127.0.0.1", self._server_port)
        except OSError:  # the server is down
            writer.close()
            return
        responses = asyncio.create_task(_copy(server_reader, writer))
        user = ""
        try:
            while data := await _read(reader):
                # A COMMIT belongs to the user that the statements of its transaction named.
                user = found[0].decode() if (found := _USER.search(data)) else user
                injection = self._count_write(user, data)
                user = "" if re.search(rb"(COMMIT|ROLLBACK)(\x00|$)", data) else user
                if injection:
                    await injection.on_arrival()
                    if injection.fault.loses or injection.fault.late_seconds:
                        responses.cancel()
                        await self._delay(injection.fault, reader, writer)
                        if injection.fault.loses != "request":
                            server_writer.write(data)
                            injection.response = await _read(server_reader)
                        injection.done.set()
                        return
                    injection.done.set()
                server_writer.write(data)
        finally:
            responses.cancel()
            writer.close()
            server_writer.close()

    def _count_write(self, user: str, data: bytes) -> Injection | None:
        """Return the user's injection if this is the write that it selects."""
        injection = self.injections.get(user)
        if not injection or not re.search(_WRITES[self._protocol], data):
            return None
        injection.writes += 1
        return injection if injection.writes == injection.fault.write else None

    async def _delay(self, fault: Fault, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if fault.late_seconds:
            if self._protocol in _PATIENT_CLIENTS:  # act as a load balancer would
                writer.close()
            await _read(reader)  # until the client gives up
        await asyncio.sleep(fault.late_seconds)


async def _read(reader: asyncio.StreamReader) -> bytes:
    with suppress(OSError):
        return await reader.read(_READ_SIZE)
    return b""


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await _read(reader):
        writer.write(data)
    writer.close()
