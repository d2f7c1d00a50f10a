"""A thousand concurrent transfers between two databases, with killed workers, cut commits and terminations."""

import asyncio
import itertools
import os
import random
import re
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from temporalio.client import Client

from rescind.sql import marker_table_ddl
from tests.rescind.namespaces import client_with_sweeper, new_namespace
from tests.rescind.sagas import eventually, until
from tests.support.databases import create_database
from tests.support.faults.process import Process
from tests.support.faults.script import Script
from tests.system.database.transfers import ACCOUNTS, OPENING_BALANCE, SCHEMA, STEPS, Entry, Transfer
from tests.system.harness import fetch_namespace_id, ignore_closed_workflow, wait_for_outcome

pytestmark = [pytest.mark.trial, pytest.mark.timeout(3600)]

TRANSFERS = int(os.environ.get("RESCIND_TRANSFERS", "1000"))
KILLS = 6
CUTS = ("commit lost", "response lost", "commit late")
GRANTS = "grant select, insert, update on all tables in schema public to public"


class CommitCutter(Script):
    """A proxy that cuts the client's connection at about one in seven commits of a transfer."""

    def __init__(self, dsn: str, on_commit: Callable[[str], Awaitable[None]]) -> None:
        super().__init__(())
        self.cuts = Counter[str]()
        self._server_address = conninfo_to_dict(dsn)["host"], conninfo_to_dict(dsn)["port"]
        self._on_commit, self._random = on_commit, random.Random(0)

    def through(self, dsn: str) -> str:
        return make_conninfo(dsn, host="127.0.0.1", port=self._port)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def respond() -> None:
            with suppress(OSError):
                while data := await server_reader.read(65536):
                    writer.write(data)
            writer.close()

        server_reader, server = await asyncio.open_connection(*self._server_address)
        responses, transfer = asyncio.create_task(respond()), None
        try:
            while data := await reader.read(65536):
                transfer = None if b"BEGIN" in data else re.search(rb"transfer-\d{4}", data) or transfer
                if transfer and b"COMMIT\0" in data:
                    await self._on_commit(transfer[0].decode())
                    if self._random.random() < 0.15:
                        self.cuts[cut := self._random.choice(CUTS)] += 1
                        responses.cancel()
                        writer.close()
                        await asyncio.sleep(1 if cut == "commit late" else 0)
                        server.write(b"" if cut == "commit lost" else data)
                        return
                server.write(data)
        except OSError:
            pass  # the worker was killed
        finally:
            responses.cancel()
            writer.close()
            server.close()


def plan_transfer(number: int) -> list[Entry]:
    """Credit one database and debit the other. Every fifth debit exceeds the balance."""
    draw, name = random.Random(number), f"transfer-{number:04}"
    payee, payer = draw.sample(list(STEPS), 2)
    cents = draw.randrange(1, 1000)
    debit = 2 * OPENING_BALANCE if number % 5 == 0 else cents
    return [
        Entry(name, payee, draw.randrange(ACCOUNTS), cents),
        Entry(name, payer, draw.randrange(ACCOUNTS), -debit),
    ]


def query(dsn: str, statement: str) -> list[tuple]:
    with psycopg.connect(dsn) as db:
        cursor = db.execute(statement)
        return cursor.fetchall() if cursor.description else []


async def test_every_balance_is_the_sum_of_the_committed_transfers(
    stack_environment: dict[str, str], ledger_dsn: str, tmp_path: Path
) -> None:
    plans = {plan[0].transfer: plan for plan in map(plan_transfer, range(TRANSFERS))}
    commits, address = Counter[str](), stack_environment["TEMPORAL_ADDRESS"]
    client = await Client.connect(address, namespace=await new_namespace(address, "transfers"))
    environment = stack_environment | {
        "TEMPORAL_NAMESPACE": client.namespace,
        "RESCIND_LEDGER_DSN": ledger_dsn,
    }

    async def terminate_some(transfer: str) -> None:
        """Terminate about one workflow in seven during a commit, which may be that of an undo."""
        commits[transfer] += 1
        if commits[transfer] == int(transfer[-4:]) % 14:
            with ignore_closed_workflow():
                await client.get_workflow_handle(transfer).terminate()

    async def start_worker(number: int) -> Process:
        process = Process(["-m", "tests.system.database.transfers"], environment, tmp_path / f"{number}.log")
        await (await stack.enter_async_context(process)).line("polling", within=300)
        return process

    def count_steps() -> Counter[tuple[str, str | None]]:
        steps = (
            f"select state, restoration ->> 'grade' from rescind.effect where saga like '{namespace_id}/%'"
        )
        return Counter(query(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], steps))

    async with AsyncExitStack() as stack:
        await stack.enter_async_context(client_with_sweeper(client))
        proxy = await stack.enter_async_context(CommitCutter(ledger_dsn, terminate_some))
        admins, namespace_id = {}, await fetch_namespace_id(client)
        for name in STEPS:
            admins[name], dsn = create_database(stack_environment)
            query(admins[name], SCHEMA + marker_table_ddl() + GRANTS)
            environment[name] = proxy.through(dsn)
        handles = [
            await client.start_workflow(Transfer.run, plan, id=name, task_queue="transfers")
            for name, plan in plans.items()
        ]
        workers = [await start_worker(-1), await start_worker(0)]
        for kill in range(1, KILLS + 1):
            due = 1.5 * TRANSFERS * kill / KILLS
            await eventually(lambda due=due: commits.total() >= due, within=1800)
            await workers.pop(0).kill()
            workers.append(await start_worker(kill))
        outcomes = {handle.id: (await wait_for_outcome(handle, within=None))[0] for handle in handles}
        committed = [entry for name in plans if outcomes[name] == "COMPLETED" for entry in plans[name]]

        async def has_settled() -> bool:
            steps = await asyncio.to_thread(count_steps)
            return sum(steps[key] for key in steps if key[0] not in ("absent", "undone")) <= len(committed)

        await until(has_settled, within=900)  # the sweeper undoes the terminated sagas

    steps = count_steps()
    print(Counter(outcomes.values()), proxy.cuts, steps)  # noqa: T201  (shown by -rP)
    expected = Counter(dict.fromkeys(itertools.product(STEPS, range(ACCOUNTS)), OPENING_BALANCE))
    for entry in committed:
        expected[entry.database, entry.account] += entry.cents
    balances = "select id, cents from accounts"
    assert {(name, id_): cents for name in STEPS for id_, cents in query(admins[name], balances)} == expected
    assert set(steps) == {("absent", None), ("applied", None), ("undone", "equivalent")}
    finished = [name for name in plans if outcomes[name] != "TERMINATED"]
    assert [name for name in finished if (outcomes[name] == "COMPLETED") != bool(int(name[-4:]) % 5)] == []
    assert (len(finished) < len(plans), set(proxy.cuts)) == (True, set(CUTS))
