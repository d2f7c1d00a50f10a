"""A debit on each kind of client, with hooks through which a test changes what its functions do."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import timedelta
from decimal import Decimal
from typing import Any

import psycopg
from pydantic import BaseModel
from sqlalchemy import text
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from rescind import Create, Increment, Saga, SagaReport, Sensitive
from rescind.agents import AgentCalls
from rescind.evidence import Refused
from rescind.sql import undoable_transaction
from rescind.sql._transaction import resolve

SCHEMA = """
create table accounts (name text primary key, cents int not null check (cents >= 0));
create table tickets (id serial primary key, seat int unique deferrable initially deferred);
insert into accounts values ('ada', 100);
"""

Hook = Callable[[Any], Awaitable[Any]]


@dataclass
class Bank:
    """The client that the steps use, and what their functions do after changing the balance."""

    client: Any = None
    hooks: dict[str, list[Hook]] = field(default_factory=dict)
    calls: list[str] = field(default_factory=list)
    earlier_workflows: set[str] = field(default_factory=set)


BANK = Bank()


def get_client() -> Any:
    """Return the test's client, but not to the reconciliation of a saga that an earlier test has left unresolved."""
    if activity.info().workflow_id in BANK.earlier_workflows:
        raise Refused("the test has ended")
    return BANK.client


@dataclass
class Debited:
    """A result that needs its type to be decoded."""

    balance: Decimal


async def execute(db: Any, statement: str) -> Any:
    """Run a statement on any client. For a synchronous one, this never suspends."""
    if hasattr(db, "alias"):  # Django
        (cursor := db.cursor()).execute(statement)
        return cursor
    is_psycopg = isinstance(db, psycopg.BaseConnection)
    return await resolve(db.execute(statement if is_psycopg else text(statement)))


async def change_balance(db: Any, role: str, name: str, cents: int) -> Any:
    BANK.calls.append(role)
    changed = await execute(
        db, f"update accounts set cents = cents + {cents} where name = '{name}' returning cents"
    )
    (balance,) = await resolve(changed.fetchone())
    hooks = BANK.hooks.get(role)
    return (hooks and await hooks.pop(0)(db)) or (Debited(Decimal(balance)) if role == "do" else None)


def run_blocking(coroutine: Any) -> Any:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the coroutine was suspended")


async def debit_async(db: Any, name: Sensitive[str], cents: int) -> Debited:
    """Take money from an account."""
    return await change_balance(db, "do", name, -cents)


async def credit_async(db: Any, name: str, cents: int) -> None:
    return await change_balance(db, "undo", name, cents)


def debit_sync(db: Any, name: Sensitive[str], cents: int) -> Debited:
    return run_blocking(change_balance(db, "do", name, -cents))


def credit_sync(db: Any, name: str, cents: int) -> None:
    run_blocking(change_balance(db, "undo", name, cents))


async def set_balance(db: Any, name: str, cents: int) -> Debited:
    changed = await execute(db, f"select cents from accounts where name = '{name}' for update")
    await execute(db, f"update accounts set cents = {cents} where name = '{name}'")
    return Debited(Decimal((await changed.fetchone())[0]))


async def restore_balance(db: Any, name: str, before: Debited) -> None:
    await set_balance(db, name, int(before.balance))


async def ensure_ticket(db: Any, name: str, cents: int) -> Debited:
    """Return the same ID to every caller."""
    await execute(db, "insert into tickets (id) values (7) on conflict (id) do nothing")
    return Debited(Decimal(7))


async def delete_ticket(db: Any, ticket: Debited) -> None:
    await execute(db, f"delete from tickets where id = {ticket.balance}")


async def insert_ticket(db: Any, name: str, cents: int) -> Debited:
    """Return a new ID to every caller."""
    inserted = await execute(db, "insert into tickets default values returning id")
    return Debited(Decimal((await inserted.fetchone())[0]))


STEPS = {
    "insert": undoable_transaction(get_client, insert_ticket, undo=delete_ticket, writes=Create()),
    "async": undoable_transaction(get_client, debit_async, undo=credit_async, writes=Increment()),
    "sync": undoable_transaction(get_client, debit_sync, undo=credit_sync, detect_conflicts=False),
    "setter": undoable_transaction(
        get_client, set_balance, undo=restore_balance, acts_on=("balances",), lock=True
    ),
    "named upsert": undoable_transaction(
        get_client,
        ensure_ticket,
        undo=delete_ticket,
        activity_name="ensure_named",
        acts_on=("tickets/{cents}",),
        creates=True,  # a mistake, which its `acts_on` reveals
    ),
    "locked": undoable_transaction(
        get_client,
        debit_async,
        undo=credit_async,
        activity_name="debit_locked",
        acts_on=("debits/{cents}",),
        lock=True,
    ),
}
ACTIVITIES = [activity for step in STEPS.values() for activity in step.activities]


class Plan(BaseModel):
    """The call, and how its saga ends."""

    step: str = "async"
    name: str = "ada"
    cents: int = 30
    attempts: int = 3
    seconds: float = 120
    ending: str = "rollback"
    waits: bool = False
    own_undos: int = 0


class Ended(BaseModel):
    """What the workflow saw."""

    balance: Decimal | None = None
    error: str | None = None
    report: SagaReport | None = None


@workflow.defn
class Debit:
    """Debits once, may call the compensation itself, and then commits or rolls back."""

    is_released = False

    @workflow.run
    async def run(self, plan: Plan) -> Ended:
        step, ended = STEPS[plan.step], Ended()
        options: dict[str, Any] = {
            "args": [plan.name, plan.cents],
            "start_to_close_timeout": timedelta(seconds=plan.seconds),
            "retry_policy": RetryPolicy(timedelta(milliseconds=50), maximum_attempts=plan.attempts),
        }
        async with Saga() as saga:
            try:
                ended.balance = (await workflow.execute_activity(step.do, **options)).balance
            except ActivityError as error:
                ended.error = getattr(error.cause, "type", None) and str(error.cause.type)
            await workflow.wait_condition(lambda: self.is_released or not plan.waits)
            try:
                for _ in range(plan.own_undos):
                    await workflow.execute_activity(step.undo, **options)
            except ActivityError as error:
                ended.error = getattr(error.cause, "type", None)
            if plan.ending == "commit":
                await saga.commit()
            else:
                ended.report = await saga.rollback()
        return ended

    @workflow.signal
    def release(self) -> None:
        self.is_released = True


@workflow.defn
class Transfer:
    """Debits an account twice, and commits."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga() as saga:
            for cents in (10, 20):
                await workflow.execute_activity(
                    STEPS["async"].do, args=[name, cents], start_to_close_timeout=timedelta(seconds=60)
                )
            await saga.commit()


@workflow.defn
class AgentDebits:
    """Makes two calls as a model would, rolls back, and returns what the model was told."""

    @workflow.run
    async def run(self, plan: Plan) -> list[str]:
        async with Saga() as saga:
            calls = AgentCalls(saga, [STEPS["async"].tool])
            outputs = [
                await calls.call_or_error_text(calls.functions[0].name, {"name": plan.name, "cents": cents})
                for cents in (plan.cents, plan.cents + 1)
            ]
            await saga.rollback()
        return outputs
