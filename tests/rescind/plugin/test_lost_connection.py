"""A worker that starts on a connection which Temporal's server has just ended."""

import asyncio
import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from tests.rescind.sagas import eventually
from tests.rescind.toy_workflows import WORKFLOWS
from tests.rescind.toy_world import TOOLS


class Relay:
    """Passes connections on to a server, until they are cut."""

    def __init__(self, address: str) -> None:
        self._host, _, self._port = address.rpartition(":")
        self._open: list[asyncio.StreamWriter] = []
        self.away = False
        self.refused = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Pass one connection on."""
        if self.away:
            self.refused += 1
            writer.transport.abort()
            return
        answers, requests = await asyncio.open_connection(self._host, int(self._port))
        self._open += [writer, requests]
        await asyncio.gather(_copy(reader, requests), _copy(answers, writer))

    def cut(self) -> None:
        """End all connections, and take no new one."""
        self.away = True
        for each in self._open:
            each.transport.abort()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while part := await reader.read(65_536):
            writer.write(part)
            await writer.drain()
    writer.close()


@asynccontextmanager
async def relayed(address: str) -> AsyncGenerator[tuple[Relay, str]]:
    """A relay to this address, and its own."""
    relay = Relay(address)
    server = await asyncio.start_server(relay.serve, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    try:
        yield relay, f"{host}:{port}"
    finally:
        server.close()


@pytest.mark.ci
async def test_worker_start_retries_until_server_is_back(
    stack_environment: dict[str, str], ledger_dsn: str
) -> None:
    """It asks again until the server is back, instead of ending with the first answer that it does not get."""
    async with relayed(stack_environment["TEMPORAL_ADDRESS"]) as (relay, address):
        plugin = RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None)
        client = await Client.connect(address, plugins=[plugin])
        relay.cut()
        worker = Worker(client, task_queue=f"toy-{uuid.uuid4()}", workflows=WORKFLOWS)
        running = asyncio.ensure_future(worker.run())
        await eventually(lambda: relay.refused > 0 or running.done())
        relay.away = False
        await eventually(lambda: worker.is_running or running.done())
        if not running.done():
            await worker.shutdown()
        await running
