"""Runs and records a sample application whose provider keeps its state in files."""

import asyncio
import json
import tempfile
import uuid
from abc import ABC, abstractmethod
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, ClassVar, Self

from temporalio.client import Client

from rescind.testing import own_temporal
from tests.compat.discovery import ROOT
from tests.compat.released.json_commands import run_json_command
from tests.compat.released.samples import save_histories, save_ledger
from tests.compat.released.samples.ferry import read_log
from tests.compat.released.workers import Handle, create_environment, run_worker
from tests.rescind.ledger.postgres import Server
from tests.rescind.sagas import eventually

PATIENCE = 300


class FileSession(ABC):
    """Runs the sagas in a folder, and collects the exit code and JSON fields of each command in `commands`."""

    name: ClassVar[str]
    """Names the application's module, its task queue and the recorded files."""
    workflow: ClassVar[str]

    def __init__(self, client: Client, environment: dict[str, str], folder: Path) -> None:
        self.client, self.environment, self.folder = client, environment, folder
        self.commands: dict[str, Any] = {}

    @classmethod
    async def create(cls, server: Server, address: str, folder: Path) -> Self:
        return cls(
            await Client.connect(address), create_environment(server, uuid.uuid4().hex, address), folder
        )

    @classmethod
    def record(cls, target: Path) -> None:
        """Run all sagas on new servers, and write what they leave to a release's folder."""
        with Server() as server, own_temporal() as address, tempfile.TemporaryDirectory() as state:
            asyncio.run(cls._record(server, address, Path(state), target))

    @classmethod
    async def _record(cls, server: Server, address: str, state: Path, target: Path) -> None:
        session = await cls.create(server, address, state)
        async with session.run_worker():
            await session.run_sagas()
            await session.save_payloads(target)
        await save_histories(session.client, target / f"{cls.name}_histories.json.gz")
        (target / f"{cls.name}_commands.json").write_text(json.dumps(session.commands, indent=1) + "\n")
        (target / f"{cls.name}_logs.json").write_text(json.dumps(session.read_logs(), indent=1) + "\n")
        await save_ledger(session.environment["RESCIND_LEDGER_ADMIN_DSN"], target, cls.name)

    @abstractmethod
    async def run_sagas(self) -> None:
        """Run every saga of the recording."""

    async def save_payloads(self, target: Path) -> None:  # noqa: B027  (most sessions have none)
        """Save what only a running worker can tell, or what a test reads without a server."""

    def run_worker(self, release: Path = ROOT) -> AbstractAsyncContextManager[None]:
        return run_worker(f"samples/{self.name}.py", self.name, self.environment, release, self.folder)

    def read_logs(self) -> dict[str, str]:
        """Return the provider's writes for each name."""
        names = sorted({log.stem for log in self.folder.glob("*.log")} - {"alerts"})
        return {name: " ".join(read_log(name, self.folder)) for name in names}

    async def _start(self, name: str, argument: object, **faults: str) -> Handle:
        for write, fault in faults.items():
            (self.folder / f"{name}.{write}").write_text(fault)
        return await self.client.start_workflow(self.workflow, argument, id=name, task_queue=self.name)

    async def _run_commands(self, prefix: str, *commands: str) -> None:
        """Run each command with the prefix of the workflow IDs in place of `{}`."""
        for command in commands:
            self.commands[command.format("")] = await asyncio.to_thread(
                run_json_command, *command.format(prefix).split(), "--json", env=self.environment
            )

    async def _wait_for_alerts(self, *names: str) -> None:
        await eventually(lambda: set(names) <= set(read_log("alerts", self.folder)), within=PATIENCE)
