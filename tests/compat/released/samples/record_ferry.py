"""Record the histories, the ledger, the external state and the commands' JSON fields of a session with `ferry.py`."""

import asyncio
import json
import tempfile
import uuid
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

from temporalio.client import Client

from rescind.testing import own_temporal
from tests.compat.discovery import ROOT
from tests.compat.released.interfaces import run_json_command
from tests.compat.released.samples import save_histories, save_ledger
from tests.compat.released.samples.ferry import QUEUE, Passage, read_log
from tests.compat.released.samples.record_pantry import wait_for_end, wait_for_pause
from tests.compat.released.workers import Handle, create_environment, run_worker
from tests.rescind.ledger.postgres import Server
from tests.rescind.sagas import eventually

_PATIENCE = 300
_PAST_PIVOT = Passage("hold board book commit")
_FINISHED = {
    "committed": (_PAST_PIVOT, {}),
    "pivot-declined": (_PAST_PIVOT, {"board": "declined"}),
    "declined": (Passage("hold book"), {"book": "declined"}),
    "wrapped": (Passage("book commit"), {"book": "wrapped"}),
    "quick-committed": (Passage("quick final"), {}),
    "quick-failed": (Passage("quick fail"), {}),
    "final-then-fail": (Passage("book final horn fail", locks=["decks/1"]), {}),
    "undo-lost": (Passage("book fail"), {"refund": "lost"}),
    "undo-repeated": (Passage("book fail"), {"cancel": "down"}),
    "undo-repeated-blindly": (Passage("hold fail"), {"free": "lost"}),
    "remote-undo-lost": (Passage("fare fail"), {"repay": "lost"}),
    **{
        f"{call}-{fault}": (Passage(f"hold {call} commit"), {"pay": fault})
        for call in ("fare", "toll")
        for fault in ("declined", "wrapped", "wrapped-lost")
    },
    "fare-pending": (Passage("fare commit"), {"pay": "pending"}),
}
"""Each passage with its faults, by workflow ID."""


class FerrySession:
    """Runs the sagas in a folder, and collects the exit code and JSON fields of each command in `commands`."""

    def __init__(self, client: Client, environment: dict[str, str], folder: Path) -> None:
        self.client, self.environment, self.folder = client, environment, folder
        self.commands: dict[str, Any] = {}

    @classmethod
    async def create(cls, server: Server, address: str, folder: Path) -> "FerrySession":
        return cls(
            await Client.connect(address), create_environment(server, uuid.uuid4().hex, address), folder
        )

    def run_worker(self, release: Path = ROOT) -> AbstractAsyncContextManager[None]:
        return run_worker("samples/ferry.py", QUEUE, self.environment, release, self.folder)

    async def run_finished_sagas(self) -> None:
        handles = [
            await self._start(name, passage, **faults) for name, (passage, faults) in _FINISHED.items()
        ]
        await asyncio.gather(*map(wait_for_end, handles))

    async def send_notices(self) -> None:
        """One rollback passes an undeclared call, and one saga commits on an undone effect."""
        await (await self._start_waiting("cancelled", Passage("book horn wait"))).cancel()
        for name, ending in ("first-try", "fail"), ("second-try", "commit"):
            await wait_for_end(await self._start(name, Passage(f"hold {ending}", name="regular")))
        await self._wait_for_alerts("cancelled", "second-try")

    async def leave_open_work(self, prefix: str = "") -> None:
        """Leave sagas that wait or are unfinished past their pivot, commits that keep a lock, and half of an undo."""
        await self._start(f"{prefix}waiting", _PAST_PIVOT, book="declined")
        await self._start(f"{prefix}in-doubt", _PAST_PIVOT, board="lost")
        unfinished = Passage("book board fail", locks=[f"{prefix}decks/2"])
        await wait_for_end(await self._start(f"{prefix}unfinished", unfinished))
        await wait_for_end(await self._start(f"{prefix}half-undone", Passage("book fail"), refund="down"))
        await self._start_waiting(
            f"{prefix}final", Passage("book final horn wait fail", locks=[f"{prefix}decks/3"])
        )
        keyed = Passage("book commit horn wait", key="a", locks=[f"{prefix}decks/4"])
        await self._start_waiting(f"{prefix}keyed", keyed)
        await self._wait_for_alerts(*(prefix + name for name in ("waiting", "in-doubt", "unfinished")))

    async def finish_open_work(self, prefix: str = "") -> None:
        """Let each saga of `leave_open_work` go forward, and keep the unfinished one."""
        for command in (
            "unresolved --check",
            "show {}waiting",
            "show {}unfinished",
            "show {}half-undone",
            "undo {}unfinished --dry-run",
            "approve {}waiting --who anna",
            'confirm {}in-doubt board_ferry#1 --result "aboard" --who anna',
            "keep {}unfinished --note sailed --who anna",
        ):
            self.commands[command.format("")] = await asyncio.to_thread(
                run_json_command, "rescind", *command.format(prefix).split(), "--json", env=self.environment
            )
        for name in ("final", "keyed"):
            await self.client.get_workflow_handle(prefix + name).signal("proceed")
        for name in ("waiting", "in-doubt", "keyed"):
            await self.client.get_workflow_handle(prefix + name).result()
        await wait_for_end(self.client.get_workflow_handle(f"{prefix}final"))

    def read_logs(self) -> dict[str, str]:
        """Return each passenger's writes."""
        names = sorted({log.stem for log in self.folder.glob("*.log")} - {"alerts"})
        return {name: " ".join(read_log(name, self.folder)) for name in names}

    async def _start(self, name: str, passage: Passage, **faults: str) -> Handle:
        for write, fault in faults.items():
            (self.folder / f"{name}.{write}").write_text(fault)
        return await self.client.start_workflow("Cross", passage, id=name, task_queue=QUEUE)

    async def _start_waiting(self, name: str, passage: Passage) -> Handle:
        return await wait_for_pause(await self._start(name, passage))

    async def _wait_for_alerts(self, *names: str) -> None:
        await eventually(lambda: set(names) <= set(read_log("alerts", self.folder)), within=_PATIENCE)


async def _record_session(server: Server, address: str, state: Path, folder: Path) -> None:
    session = await FerrySession.create(server, address, state)
    async with session.run_worker():
        await session.leave_open_work("ended-")
        await session.finish_open_work("ended-")
        await asyncio.gather(session.leave_open_work(), session.send_notices(), session.run_finished_sagas())
    await save_histories(session.client, folder / "ferry_histories.json.gz")
    (folder / "ferry_commands.json").write_text(json.dumps(session.commands, indent=1) + "\n")
    (folder / "ferry_logs.json").write_text(json.dumps(session.read_logs(), indent=1) + "\n")
    await save_ledger(session.environment["RESCIND_LEDGER_ADMIN_DSN"], folder, "ferry")


def record_ferry(folder: Path) -> None:
    with Server() as server, own_temporal() as address, tempfile.TemporaryDirectory() as state:
        asyncio.run(_record_session(server, address, Path(state), folder))
