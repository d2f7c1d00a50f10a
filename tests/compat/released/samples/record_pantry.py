"""Record the histories, the ledger, the export and the application's database of a session with `pantry.py`."""

import asyncio
import io
import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
from temporalio.client import Client, WorkflowFailureError

from rescind.ledger import Ledger, install
from rescind.sql import marker_table_ddl
from rescind.testing import own_temporal
from tests.compat.released.json_commands import run_json_command
from tests.compat.released.samples import (
    TEST_KEYS,
    dump_database,
    save_histories,
    save_ledger,
    write_compressed,
)
from tests.compat.released.samples.pantry import QUEUE, TABLES, Meal, run_pantry
from tests.compat.released.workers import Handle, create_environment
from tests.rescind.ledger.postgres import Server
from tests.rescind.sagas import until

_STEPS = ["jar", "label", "pay"]
_FROZEN = ("held", "reopened", "disputed")
_FINISHED = {
    "committed": Meal([*_STEPS, "commit"]),
    "failed": Meal([*_STEPS, "bell", "fail"]),
    "first": Meal(["jar", "commit"], name="shared"),
    "second": Meal(["jar", "commit"], name="shared"),
    "purged": Meal(["jar", "commit"]),
    "final": Meal(["pay", "final"]),
    "commit-then-work": Meal(["pay", "commit", "bell", "sleep"]),
    "commit-exit-work": Meal(["pay", "commit", "exit", "bell"]),
    "commit-then-fail": Meal(["pay", "commit", "bell", "fail"]),
    "final-then-work": Meal(["pay", "final", "bell", "sleep"]),
    "final-then-fail": Meal(["pay", "final", "bell", "fail"]),
    "final-fail-at-once": Meal(["pay", "final", "fail"]),
    "final-exit-fail": Meal(["pay", "final", "exit", "bell", "fail"]),
    "keyed-then-work": Meal(["pay", "commit", "sleep", "bell"], key="a"),
    "keyed-then-fail": Meal(["pay", "commit", "sleep", "fail"], key="a"),
}
_INTERRUPTED = {
    "open": Meal(["pay", "bell", "wait", "bell"]),
    "commit": Meal(["pay", "commit", "bell", "wait"]),
    "final": Meal(["pay", "final", "bell", "wait"]),
}
"""Each is run three times: it is cancelled, rolled back by a handler, and left waiting."""


class PantrySession:
    """Runs the sagas, and collects the exit code and JSON fields of each command in `commands`."""

    def __init__(self, server: Server, name: str, address: str) -> None:
        self.environment = create_environment(server, name, address)
        install(self.environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
        self.database = server.create_database(f"{name}_application")
        with psycopg.connect(self.database) as db:
            db.execute(TABLES + marker_table_ddl())
            db.execute("insert into frozen select unnest(%s::text[])", [list(_FROZEN)])
        self.servers = address, self.environment["RESCIND_LEDGER_DSN"], self.database
        self.commands: dict[str, Any] = {}

    async def run_sagas(self) -> None:
        async with run_pantry(*self.servers) as client:
            for name, meal in _FINISHED.items():
                await wait_for_end(await _start_meal(client, name, meal))
            for name, meal in _INTERRUPTED.items():
                cancelled, given_up, _ = [
                    await _start_waiting_meal(client, f"{name}-{ending}", meal)
                    for ending in ("cancelled", "given-up", "waiting")
                ]
                await cancelled.cancel()
                await given_up.signal("give_up")
                await asyncio.gather(wait_for_end(cancelled), wait_for_end(given_up))
        async with run_pantry(*self.servers, keys=TEST_KEYS) as client:
            await wait_for_end(await _start_meal(client, "encrypted", _FINISHED["committed"]))
        with psycopg.connect(self.database) as db:
            assert db.execute("delete from rescind_steps where key = %s", [await self._find_key()]).rowcount

    async def run_decisions(self) -> None:
        """Leave one stuck step held, one reopened and one disputed."""
        async with run_pantry(*self.servers) as client:
            for name in _FROZEN:
                await wait_for_end(await _start_meal(client, name, Meal(["label", "fail"])))
            for command in (
                "hold held add_label#1 --for 7d --note thawing --who anna",
                "waive reopened add_label#1 --note negligible --who anna",
                "reopen reopened add_label#1 --note mistaken --who ben",
                "resolve disputed add_label#1 --note removed --who anna",
                "unresolved --check",
                "show disputed",
            ):
                self.commands[command] = await asyncio.to_thread(
                    run_json_command, *command.split(), "--json", env=self.environment
                )

    async def _find_key(self) -> str:
        """Return the key of the marker that the application purges."""
        async with Ledger(self.environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
            (saga,) = await ledger.sagas_of("purged", 1)
            return (await ledger.show(saga.id)).effects[0].before["key"]

    async def export(self) -> bytes:
        file = io.BytesIO()
        async with Ledger(self.environment["RESCIND_LEDGER_ADMIN_DSN"], keys=TEST_KEYS) as ledger:
            for name in ("committed", "first", "second", "purged", "encrypted"):
                (saga,) = await ledger.sagas_of(name, 1)
                await ledger.promote(saga.id)  # As the sweeper would.
            await ledger.export(file)
        return file.getvalue()


async def _start_meal(client: Client, name: str, meal: Meal) -> Handle:
    return await client.start_workflow("Cook", meal, id=name, task_queue=QUEUE)


async def _start_waiting_meal(client: Client, name: str, meal: Meal) -> Handle:
    return await wait_for_pause(await _start_meal(client, name, meal))


async def wait_for_pause(handle: Handle) -> Handle:
    """Return the handle once its workflow has reached the action `wait`."""

    async def is_waiting() -> bool:
        return await (await handle.describe()).memo_value("is_waiting", False)

    await until(is_waiting, within=300)
    return handle


async def wait_for_end(handle: Handle) -> None:
    with suppress(WorkflowFailureError):
        await handle.result()


async def _record_session(session: PantrySession, folder: Path) -> None:
    await session.run_decisions()
    await session.run_sagas()
    write_compressed(folder / "pantry_export.jsonl.gz", await session.export())
    client = await Client.connect(session.environment["TEMPORAL_ADDRESS"])

    async def is_last_run_listed() -> bool:
        return bool((await client.count_workflows("WorkflowId = 'encrypted'")).count)

    await until(is_last_run_listed)
    await save_histories(client, folder / "pantry_histories.json.gz")
    (folder / "pantry_commands.json").write_text(json.dumps(session.commands, indent=1) + "\n")
    write_compressed(folder / "pantry_database.sql.gz", dump_database(session.database))
    await save_ledger(session.environment["RESCIND_LEDGER_ADMIN_DSN"], folder, "pantry")


def record_pantry(folder: Path) -> None:
    with Server() as server, own_temporal() as address:
        asyncio.run(_record_session(PantrySession(server, "ledger", address), folder))
