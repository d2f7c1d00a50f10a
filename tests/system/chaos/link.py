"""The network between one worker and one server."""

import asyncio
from contextlib import suppress

from tests.support.faults.script import Script

_SLOW_SECONDS = 0.4
_READ_SIZE = 65536


class Link(Script):
    """A TCP proxy to a loopback port, whose faults apply to all of its connections.

    `cut` resets them, `hold` delivers nothing until it ends, and `slow` delays every message. `mute` delivers requests,
    discards responses, and resets the connections when it ends.
    """

    def __init__(self, server_port: int, has_response: asyncio.Event) -> None:
        """Each response from the server sets `has_response`."""
        super().__init__(())
        self._server_port, self._has_response = server_port, has_response
        self._fault: str | None = None
        self._writers: set[asyncio.StreamWriter] = set()
        self._is_flowing = asyncio.Event()
        self._is_flowing.set()

    @property
    def port(self) -> int:
        return self._port

    def set_fault(self, fault: str | None) -> None:
        if fault == "cut" or self._fault == "mute":
            for writer in self._writers:
                writer.transport.abort()
        self._fault = fault
        if fault == "hold":
            self._is_flowing.clear()
        else:
            self._is_flowing.set()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers = {writer}
        try:
            with suppress(OSError):  # the server is down
                if self._fault != "cut":
                    server_reader, server_writer = await asyncio.open_connection(
                        "127.0.0.1", self._server_port
                    )
                    writers.add(server_writer)
                    self._writers |= writers
                    await asyncio.gather(
                        self._copy(reader, server_writer, is_response=False),
                        self._copy(server_reader, writer, is_response=True),
                    )
        finally:
            self._writers -= writers
            for each in writers:
                each.close()

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_response: bool
    ) -> None:
        with suppress(OSError):
            while data := await reader.read(_READ_SIZE):
                if is_response:
                    self._has_response.set()
                await self._is_flowing.wait()
                if self._fault == "slow":
                    await asyncio.sleep(_SLOW_SECONDS)
                if not writer.is_closing() and not (is_response and self._fault == "mute"):
                    writer.write(data)
        writer.close()
