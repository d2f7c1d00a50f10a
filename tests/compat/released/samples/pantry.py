"""An application that uses what release 0.5.0 added. Changing it invalidates the recorded samples."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from psycopg import AsyncConnection
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, undoable
from rescind.evidence import Conflict
from rescind.sql import undoable_transaction
from tests.compat.keywords import new_keywords

QUEUE = "pantry"
TABLES = """
create table jars (meal text primary key, taken int not null);
create table labels (id serial primary key, meal text not null);
create table payments (id text primary key, refunds int not null default 0);
create table frozen (meal text primary key);
"""
"""The external state, without the marker table. A `frozen` meal's label cannot be removed."""

_DATABASE = {"dsn": ""}


async def connect_database() -> AsyncConnection:
    return await AsyncConnection.connect(_DATABASE["dsn"])


async def take_jar(db: AsyncConnection, meal: str) -> int:
    take = "insert into jars values (%s, 1) on conflict (meal) do update set taken = jars.taken + 1 returning taken"
    (taken,) = await (await db.execute(take, [meal])).fetchone()
    return taken


async def return_jar(db: AsyncConnection, meal: str) -> None:
    await db.execute("update jars set taken = taken - 1 where meal = %s", [meal])


async def add_label(db: AsyncConnection, meal: str) -> int:
    (label,) = await (
        await db.execute("insert into labels (meal) values (%s) returning id", [meal])
    ).fetchone()
    return label


async def remove_label(db: AsyncConnection, label: int) -> None:
    if (await db.execute("select from labels natural join frozen where id = %s", [label])).rowcount:
        raise Conflict("the meal is frozen")
    await db.execute("delete from labels where id = %s", [label])


@activity.defn
async def pay(meal: str) -> str:
    async with await connect_database() as db:
        await db.execute("insert into payments values (%s)", [f"payment for {meal}"])
    return f"payment for {meal}"


@activity.defn
async def repay(payment: str) -> None:
    async with await connect_database() as db:
        await db.execute("update payments set refunds = refunds + 1 where id = %s", [payment])


@activity.defn
async def ring_bell(meal: str) -> None:
    """Serve as a call without a declaration."""


JAR = undoable_transaction(
    connect_database, take_jar, undo=return_jar, **new_keywords(detect_conflicts=False)
)
LABEL = undoable_transaction(connect_database, add_label, undo=remove_label, **new_keywords(creates=True))
undoable(pay, undo=repay, idempotent=False, **new_keywords(creates=True, undo_idempotent=False))
ACTIVITIES = {"jar": JAR.do, "label": LABEL.do, "pay": pay, "bell": ring_bell}


@dataclass
class Meal:
    """An action is a key of `ACTIVITIES`, or commit, final, sleep, wait, fail or exit. `exit` leaves the block."""

    actions: list[str]
    name: str = ""
    key: str | None = None


@workflow.defn(sandboxed=False)
class Cook:
    """The activities act on the meal's name, which is the workflow's ID by default."""

    def __init__(self) -> None:
        self._may_continue = False

    @workflow.run
    async def run(self, meal: Meal) -> None:
        name, actions = meal.name or workflow.info().workflow_id, iter(meal.actions)
        async with Saga(key=meal.key) as self._saga:
            for action in iter(lambda: next(actions, "exit"), "exit"):
                await self._act(action, name)
        for action in actions:
            await self._act(action, name)

    @workflow.signal
    async def give_up(self) -> None:
        await self._saga.rollback()
        self._may_continue = True

    async def _act(self, action: str, name: str) -> None:
        match action:
            case "commit" | "final":
                await self._saga.commit(final=action == "final")
            case "sleep":
                await workflow.sleep(0.01)
            case "wait":
                workflow.upsert_memo({"is_waiting": True})
                await workflow.wait_condition(lambda: self._may_continue)
            case "fail":
                raise ApplicationError("the meal was withdrawn", non_retryable=True)
            case _:
                await workflow.execute_activity(
                    ACTIVITIES[action], name, start_to_close_timeout=timedelta(seconds=60)
                )


@asynccontextmanager
async def run_pantry(address: str, ledger: str, database: str, **options: Any) -> AsyncGenerator[Client]:
    """Run the pantry's worker on this database, with these plugin options."""
    _DATABASE["dsn"] = database
    plugin = RescindPlugin(ledger=ledger, **{"sweeping": None, **options})
    client = await Client.connect(address, plugins=[plugin])
    activities = [*JAR.activities, *LABEL.activities, pay, repay, ring_bell]
    async with Worker(client, task_queue=QUEUE, workflows=[Cook], activities=activities):
        yield client
