"""Grows a ledger and counts its operations. `grown_ledger` runs this module in a process for each version of Rescind.

A worker writes twenty sagas, and SQL copies them with new IDs, digests, paths and times, and invalid journal hashes.
Thirteen are committed orders with a lock, two were rolled back, one was approved and one was terminated before its
approval. The others belong to three workflow IDs: `sync` runs again and again with the same arguments, `billing` has a
new key in each run, and `desk` is one run with many keyed sagas, which have a pivot and share a lock.
"""

import asyncio
import json
import logging
import os
import re
import subprocess
import sys
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any

import httpx
import psycopg
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from benchmarks.console_pages import URL, refuse_connection
from rescind import RescindPlugin, Risk, Saga, idempotency_key, undoable
from rescind._core.ledger._connection import VERSION
from rescind.console._app import create_app
from rescind.console._backend import Backend
from rescind.console._config import ConsoleConfig
from rescind.ledger import install
from rescind.recovery import Sweeping
from tests.compat.keywords import new_keywords

_SEEDS = 20
_TABLES = (
    "saga",
    "effect",
    "journal",
    "saga_index",
    "gate",
    "resource_lock",
    "resource_use",
    "workflow_owner",
)
_PERIODIC_CALLS = "read_gauges|watch_timeline|exchange_routes"


@activity.defn
async def charge(order: str) -> str:
    """A step with an idempotency key and a resource."""
    return f"pi_{uuid.uuid5(uuid.NAMESPACE_OID, order + idempotency_key()).hex}"


@activity.defn
async def book(order: str) -> str:
    """A step without a key, which returns a new ID each time."""
    if order.startswith("vague"):
        raise ApplicationError("no answer", non_retryable=True)
    return f"bk_{uuid.uuid4().hex}"


@activity.defn
async def cancel(reference: str) -> None:
    """The compensation of both."""


@activity.defn
async def mail(order: str) -> None:
    """A step that needs approval."""


undoable(
    charge,
    undo=cancel,
    idempotent=True,
    acts_on=("orders/{order}",),
    **new_keywords(creates=True, undo_idempotent=True),
)
undoable(book, undo=cancel, idempotent=False, **new_keywords(creates=True, undo_idempotent=True))
undoable(mail, undo=None, risk=Risk.HIGH, idempotent=False)


@dataclass
class Order:
    """One saga. `options` are those of `Saga`."""

    name: str
    options: dict[str, Any] = field(default_factory=dict[str, Any])
    fails: bool = False
    needs_approval: bool = False


async def _place(order: Order, **options: Any) -> None:
    async with Saga(**order.options, **options) as saga:
        steps: list[Any] = [charge, mail if order.needs_approval else book]
        for step in steps:
            await workflow.execute_activity(step, order.name, start_to_close_timeout=timedelta(minutes=1))
        if order.fails:
            raise ApplicationError("not wanted")
        await saga.commit(final=True)


@workflow.defn
class PlaceOrder:
    """One saga in each run."""

    @workflow.run
    async def run(self, order: Order) -> None:
        """Place the order."""
        await _place(order)


@workflow.defn
class Desk:
    """One run with a keyed saga for each Update."""

    @workflow.run
    async def run(self) -> None:
        """Keep running."""
        await workflow.wait_condition(lambda: False)

    @workflow.update
    async def place(self, name: str) -> None:
        """Place an order."""
        pivot = book if VERSION > 8 else None  # 0.6.0 allows none in a keyed saga
        await _place(Order(name), key=name, once=True, locks=["desk"], pivot=pivot)


def _build_copy_expressions(runs: list[str]) -> dict[str, str]:
    """Return how the copy `i` differs from its seed, by column. A higher number is an older saga."""
    name = "replace({}, 'SEED', 'o' || lpad(i::text, 6, '0') || '-')"
    for run in runs:
        name = f"replace({name}, '{run}', md5(i::text)::uuid::text)"
    path = (
        "case when length({0}) = 17 and saga like '%/desk/%' then {0}"
        " else left({0}, -17) || left(md5({0} || i), 16) || '/' end"
    )
    return {
        **{column: name.format(column) for column in ("id", "saga", "key", "workflow")},
        **{
            column: f"{column} - i * interval '35 minutes'"
            for column in ("started", "at", "since", "asked", "until")
        },
        **{column: f"{column} - i * 1000" for column in ("first_turn", "last_turn")},
        "pivots": f"{name.format('pivots::text')}::text[]",
        "path": path.format("path"),
        "resources": f"nullif(array(select {path.format('one')} from unnest(resources) as one), '{{}}')",
        "digest": "case when saga like '%/sync/%' then digest else md5(digest || i) || md5(digest) end",
        "fingerprint": "left(fingerprint, 3) || md5(fingerprint || i)",
        "term": "case when term in (select term from seed_saga_index group by 1 having count(*) > 1)"
        " then term else term # i end",
    }


async def _wait_until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(120):
        while not condition():  # noqa: ASYNC110  (the database changes it)
            await asyncio.sleep(0.1)


async def _run_command(command: str, expected: str) -> None:
    arguments = [sys.executable, "-m", "rescind", *command.split()]
    done = await asyncio.to_thread(
        subprocess.run, arguments, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if not re.search(expected, output := done.stdout + done.stderr):
        raise RuntimeError(f"`{command}` did not print {expected!r}, so nothing was counted:\n{output}")


class Shop:
    """The application, its alert channel, and an administrator's connection whose statements are not counted."""

    name = "benchmark"
    client: Client

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self.counts: dict[str, list[int]] = defaultdict(list)
        self._connection, self._copies = connection, 0
        self._alerts: list[str] = []
        self._expressions: dict[str, str] = {}

    async def send(self, alert: Any) -> None:
        """Record an alert."""
        self._alerts.append(alert.model_dump_json())

    def sql(self, statement: str) -> Any:
        """Run a statement, and return its first value."""
        cursor = self._connection.execute(statement.encode())
        return cursor.fetchall()[0][0] if cursor.description else None

    async def seed(self) -> None:
        """Write the sagas that are copied."""
        self.sql("select setval('turn', 1000000000)")
        for number in range(15):
            await self._run(Order(f"SEED{number}", {"locks": [f"orders/SEED{number}"]}, fails=number >= 13))
        runs = [await self._run(Order("sync")), await self._run(Order("SEEDb", {"key": "SEED"}), "billing")]
        desk = await self.client.start_workflow(Desk.run, id="desk", task_queue="shop")
        await desk.execute_update(Desk.place, "SEED")
        approved, ended = [await self._start(Order(name, needs_approval=True)) for name in ("SEEDa", "SEEDt")]
        await _wait_until(lambda: self.sql("select count(*) = 2 from gate"))
        await _run_command("approve SEEDa", "(?i)approved")
        await approved.result()
        await ended.terminate()
        await self._sweep()
        await _wait_until(
            lambda: self.sql("select count(*) from saga where state in ('committed', 'closed')") == _SEEDS
        )
        for table in _TABLES:
            self.sql(f"create temporary table seed_{table} as table {table}")
        self._expressions = _build_copy_expressions(runs)

    def grow(self, size: int) -> None:
        """Add copies until the ledger has had this many."""
        for table in _TABLES:
            columns = self._connection.execute(f"table seed_{table}".encode()).description or ()
            values = ", ".join(self._expressions.get(column.name, column.name) for column in columns)
            self.sql(
                f"insert into {table} select {values} from generate_series({self._copies + 1}, {size // _SEEDS}) as i,"
                f" lateral (select * from seed_{table} where i > 0 offset 0) as seed"
                + (" on conflict do nothing" if table == "workflow_owner" else "")
            )
        self._copies = size // _SEEDS
        self.sql("analyze")

    async def count_retention(self) -> None:
        """Count an export and a purge. They come first, so that the ledger has tombstones at every size."""
        cutoff = self.sql(
            "select started - interval '1 minute' from saga order by started offset 200 limit 1"
        )
        for verb, target in (("export", f"{self._copies}.jsonl"), ("purge", "")):
            command = f"ledger {verb} {target} --older-than {cutoff.isoformat()}"
            await self._count(
                f"{verb.capitalize()} the oldest 200", partial(_run_command, command, r"\b200 "), samples=1
            )

    async def count_sagas(self) -> None:
        """Count the worker's calls."""

        def new() -> str:
            return uuid.uuid4().hex

        operations: dict[str, Callable[[], Awaitable[object]]] = {
            "Commit": lambda: self._run(Order(new(), {"locks": ["orders/x"]})),
            "Rollback": lambda: self._run(Order(new(), {"locks": ["orders/y"]}, fails=True)),
            "Reused ID: rollback": lambda: self._run(Order("sync", fails=True)),
            "Reused ID: commit": lambda: self._run(Order("sync")),
            "Reused ID: `once`": lambda: self._run(Order(new(), {"key": new(), "once": True}), "billing"),
            "Long run: key, lock and pivot": lambda: self.client.get_workflow_handle("desk").execute_update(
                Desk.place, new()
            ),
        }
        for title, operation in operations.items():
            await self._count(title, operation, samples=5)
        await self._count("Sweep's query", self._sweep, only=r"\msweep\M")
        await self._count("Gauges", self._read_gauges, only="as gauges")

    async def count_incident(self) -> None:
        """Count steps in doubt, and the views while they are open. An operator then closes them."""
        names: list[str] = []

        async def leave_in_doubt() -> None:
            names.append(name := f"vague-{self._copies}-{len(names)}")
            await self._run(Order(name, fails=True))
            await _wait_until(lambda: any(name in alert for alert in self._alerts))

        await self._count("Step in doubt, with reconciliation", leave_in_doubt)
        await self._count_commands()
        await self._count_pages()
        self.sql("update effect set landing = now(), landings = null where stage = 'unresolved'")
        for name in names:
            await _run_command(f"absent {name} book#1 --json", '"absent"')
        await _wait_until(lambda: self.sql("select count(*) = 0 from saga where state = 'unwinding'"))

    async def _count_commands(self) -> None:
        commands = {
            "`list`": ("list", "vague"),
            "`show`": ("show o000002-1", "book#1"),
            "`show ID~KEY`, long run": ("show desk~o000002-", "book#1"),
            "`show ID~KEY`, reused ID": ("show billing~o000002-", "book#1"),
            "`show ID`, reused ID": ("show sync", "book#1"),
            "`undo ID`, reused ID": ("undo sync --yes", "charge#1 +undone"),
            "`unresolved`": ("unresolved", "vague"),
            "`approvals`": ("approvals --json", r"\[\]"),
            "`doctor`": ("doctor", "compatible"),
        }
        for title, (command, expected) in commands.items():
            await self._count(title, partial(_run_command, command, expected), samples=1)

    async def _count_pages(self) -> None:
        backend = Backend(refuse_connection, os.environ["RESCIND_LEDGER_DSN"], "default")
        transport = httpx.ASGITransport(create_app(ConsoleConfig(url=URL), backend))
        pages = {
            "cases": "/",
            "list": "/sagas",
            "filtered list": "/sagas?status=undone",
            "saga": "/saga?id=o000002-1",
        }
        async with httpx.AsyncClient(transport=transport, base_url=URL, follow_redirects=True) as browser:

            async def visit(path: str) -> None:
                (await browser.get(path)).raise_for_status()

            for title, path in pages.items():
                await self._count(f"Console: {title}", partial(visit, path), samples=8)
        await backend.close()

    async def _count(
        self, title: str, operation: Callable[[], Awaitable[object]], samples: int = 3, only: str = ""
    ) -> None:
        """Record the lowest sample, because a connection's first calls also read the catalog."""
        buffers: list[int] = []
        for _ in range(samples):
            self.sql("select pg_stat_statements_reset()")
            await operation()
            buffers.append(self._read_buffers(only))
        self.counts[title].append(min(buffers))
        print(f"{title}: {self.counts[title]}", file=sys.stderr)

    def _read_buffers(self, only: str) -> int:
        condition = f"query ~ '{only}'" if only else f"query !~ '{_PERIODIC_CALLS}'"
        return int(
            self.sql(
                f"select coalesce(sum(shared_blks_hit + shared_blks_read), 0) from pg_stat_statements where {condition}"
            )
        )

    async def _start(self, order: Order, workflow_id: str = "") -> WorkflowHandle[Any, None]:
        return await self.client.start_workflow(
            PlaceOrder.run, order, id=workflow_id or order.name, task_queue="shop"
        )

    async def _run(self, order: Order, workflow_id: str = "") -> str:
        handle = await self._start(order, workflow_id)
        with suppress(*[WorkflowFailureError] * order.fails):
            await handle.result()
        return str(handle.first_execution_run_id)

    async def _sweep(self) -> None:
        schedule = self.client.get_schedule_handle("rescind-sweep")
        before = (await schedule.describe()).info.num_actions
        await schedule.trigger()
        async with asyncio.timeout(120):
            while (info := (await schedule.describe()).info).num_actions == before or info.running_actions:  # noqa: ASYNC110  (the server changes it)
                await asyncio.sleep(0.2)

    async def _read_gauges(self) -> None:
        namespace = self.sql("select split_part(min(id), '/', 1) from saga")
        self.sql("set pg_stat_statements.track = 'top'")
        self.sql(f"select read_gauges('{namespace}') as gauges")
        self.sql("set pg_stat_statements.track = 'none'")


async def main(*sizes: int) -> None:
    """Install this version's ledger, and print the counts as JSON."""
    logging.disable(logging.ERROR)
    install(dsn := os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    options = (
        "-c search_path=public,rescind -c session_replication_role=replica -c pg_stat_statements.track=none"
    )
    with psycopg.connect(dsn, autocommit=True, options=options) as connection:
        shop = Shop(connection)
        shop.sql("create extension pg_stat_statements; set jit = off")
        plugin = RescindPlugin(
            alerts=[shop],
            approval_alerts=[],
            ledger_connections=1,
            sweeping=Sweeping(every=timedelta(days=1)),
        )
        shop.client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
        async with Worker(
            shop.client,
            task_queue="shop",
            workflows=[PlaceOrder, Desk],
            activities=[charge, book, cancel, mail],
            workflow_runner=UnsandboxedWorkflowRunner(),
            debug_mode=True,
        ):
            await shop.seed()
            for size in sizes:
                await asyncio.to_thread(shop.grow, size)
                await shop.count_retention()
                await shop.count_sagas()
                await shop.count_incident()
    print(json.dumps(shop.counts))


if __name__ == "__main__":
    asyncio.run(main(*map(int, sys.argv[1:])))
