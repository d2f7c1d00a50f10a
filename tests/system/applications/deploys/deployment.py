"""The provider, the processes and the command line of one pass of the trial."""

import asyncio
import json
import os
import re
import shutil
import sys
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

from temporalio.client import Client

from rescind.ledger import Ledger
from tests.support.faults.process import Process
from tests.support.forked import ROOT, CommandResult
from tests.system.applications.deploys.cells import Cell
from tests.system.applications.program import Entry
from tests.system.applications.provider import Fault, Provider, build_response, get_url, read_request

GUIDE = "docs/changes.md"
WAIT_SECONDS = 400


class FaultyProvider(Provider):
    """Applies an order's fault to each of its writes that has a certain value, such as the amount `100`."""

    def __init__(self) -> None:
        super().__init__()
        self.faults: dict[str, tuple[str, Fault]] = {}

    @property
    def alerts(self) -> list[Entry]:
        return self.books["operators"].get("alerts", [])

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            request = await read_request(reader)
            value, fault = self.faults.get(request.order, ("", None))
            if not (fault and request.method == "POST" and value in request.fields.values()):
                writer.write(build_response(*self._answer(request)))
                return
            if fault.is_delivered:
                self._answer(request)
            writer.write(fault.response)


class Version:
    """A folder with the shops of some cells, before or after their edits, and the Rescind that runs them."""

    def __init__(
        self, folder: Path, rescind: Path, cells: Iterable[Cell], *, edited: Sequence[Cell] = ()
    ) -> None:
        self.folder, self.rescind, self.packages = folder, rescind, defaultdict[str, list[str]](list)
        folder.mkdir()
        for cell in {cell.package: cell for cell in cells}.values():
            cell.write_shop(folder, is_edited=cell in edited)
            for queue in {*cell.queues} - {None}:
                self.packages[queue].append(cell.package)
        (folder / "queues.json").write_text(json.dumps(self.packages))
        shutil.copy(Path(__file__).with_name("worker.py"), folder)


class Deployment(AsyncExitStack):
    """A namespace and a ledger, on which one version after another runs."""

    def __init__(self, client: Client, dsn: str, provider: FaultyProvider) -> None:
        super().__init__()
        self.client, self.ledger, self.provider, self._port = client, Ledger(dsn), provider, 0
        self.dsn = dsn
        self._environment = {
            "TEMPORAL_ADDRESS": client.service_client.config.target_host,
            "TEMPORAL_NAMESPACE": client.namespace,
            "RESCIND_LEDGER_DSN": dsn,
            "PROVIDER_URL": get_url(provider),
            "ALERT_URL": f"{get_url(provider)}/operators/alerts",
            "COLUMNS": "200",
        }

    def _create_process(self, version: Version, log: str, *arguments: str) -> Process:
        environment = self._environment | {"PYTHONPATH": f"{version.rescind}{os.pathsep}{ROOT}"}
        return Process([sys.executable, *arguments], environment, version.folder / log, cwd=version.folder)

    @asynccontextmanager
    async def run_worker(self, version: Version, *queues: str) -> AsyncGenerator[None]:
        """Serve those of the task queues that any cell uses, and shut down gracefully."""
        if not (used := [queue for queue in queues if queue in version.packages]):
            yield
            return
        async with self._create_process(version, f"worker-{used[0]}.log", "worker.py", *used) as worker:
            assert (await worker.line(r"^polling with (.+)\n", WAIT_SECONDS))[1] == str(version.rescind)
            yield
            worker.terminate()
            await worker.ended(WAIT_SECONDS)

    async def install_commands(self, version: Version) -> None:
        process = self._create_process(version, "commands.log", "-m", f"{__package__}.commands")
        await self.enter_async_context(process)
        self._port = int((await process.line(r"^listening on (\d+)\n", WAIT_SECONDS))[1])

    async def run_command(self, words: Sequence[str], answers: str) -> CommandResult:
        reader, writer = await asyncio.open_connection("127.0.0.1", self._port)
        with closing(writer):
            writer.write(f"{json.dumps([words, answers])}\n".encode())
            return CommandResult(*json.loads(await reader.read()))

    async def replay(self, version: Version) -> set[str]:
        """Run `rescind replay`, and return the workflow IDs that it prints."""
        is_current = version.rescind == ROOT
        command = ["rescind", "replay", "worker.py"] if is_current else [f"{__package__}.replay_on_release"]
        async with self._create_process(version, "replay.log", "-m", *command, *version.packages) as program:
            code = await program.ended(3 * WAIT_SECONDS)
        named = set(re.findall(r"^(\S+) does not replay", program.log, re.M))
        assert code == (3 if named else 0), program.log
        return named
