"""The SQL recipe, the irreversible step and the get-or-create step work in the generated project."""

from pathlib import Path

import pytest

from tests.docs.pages import run_pytest, text, use_recipe, write_files, write_project

TESTS = """
import asyncio, os, subprocess, sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import URL, create_engine, text
from temporalio.client import Client, WorkflowFailureError, WorkflowQueryFailedError
from temporalio.worker import Worker

import addresses, customers, groups, invoices, shop, stock
from member import AddThenFail, JoinThenFail, MoveThenFail
from activities import ACTIVITIES
from invoices import InvoiceOrder, send_invoice
from rescind import Outcome, RescindPlugin, SagaReport, get_saga_report
from rescind.evidence import Conflict
from workflow import PlaceOrder

PURGE = Path("purge.sql").read_text()

def sql(statement):
    with stock.sessions.begin() as db:
        cursor = db.execute(text(statement))
        return cursor.all() if cursor.returns_rows else None

@pytest.fixture(autouse=True)
def database(rescind_test_ledger, monkeypatch, tmp_path):
    with psycopg.connect(rescind_test_ledger, autocommit=True) as db:
        db.execute(f"create database stock_{(suffix := uuid4().hex)}")
    settings = conninfo_to_dict(rescind_test_ledger) | {"dbname": f"stock_{suffix}"}
    url = URL.create("postgresql+psycopg", query=settings).render_as_string()
    subprocess.run([sys.executable, "stock.py"], env=os.environ | {"STOCK_URL": url}, check=True)
    monkeypatch.chdir(tmp_path)
    stock.sessions.configure(bind=create_engine(url))

@pytest.fixture
async def start(rescind_test_ledger, rescind_test_temporal):
    plugin = RescindPlugin(ledger=rescind_test_ledger, sweeping=None, strict_sandbox=True)
    client, queue = await Client.connect(rescind_test_temporal, plugins=[plugin]), uuid4().hex
    async with Worker(
        client,
        task_queue=queue,
        workflows=[PlaceOrder, InvoiceOrder, JoinThenFail, AddThenFail, MoveThenFail],
        activities=[
            *ACTIVITIES, send_invoice, groups.add_member, groups.remove_member, *customers.ADD.activities,
            *addresses.SET_CITY.activities,
        ],
        activity_executor=ThreadPoolExecutor(100),
    ):
        yield lambda workflow, *args: client.start_workflow(
            workflow.run, args=[uuid4().hex, *args], id=uuid4().hex, task_queue=queue
        )

async def finish(handle):
    try:
        await handle.result()
    except WorkflowFailureError:
        return (await get_saga_report(handle)).outcome
    return Outcome.COMPLETED

async def test_sql_step_rolls_back_and_fails_when_sold_out_or_unknown(start):
    items = ("piano", "chair", "chair", "chair", "harp")
    completed = [await finish(await start(PlaceOrder, item)) for item in items]
    assert completed == [Outcome.UNDONE, *[Outcome.COMPLETED] * 2, *[Outcome.UNDONE] * 2]
    assert sql("select * from stock order by item") == [("chair", 0), ("piano", 1)]
    sql("update rescind_steps set updated_at = '2000-01-01' where state = 'undone'")
    sql(PURGE)
    assert sql("select state from rescind_steps where key <> ''") == [("applied",)] * 2

async def test_rollback_keeps_only_the_earlier_customer(start):
    sql("create table customers (email text primary key); insert into customers values ('ada')")
    assert await finish(await start(AddThenFail, ["ada", "bob"])) is Outcome.UNDONE
    assert sql("select * from customers") == [("ada",)]
    assert sql("select state from rescind_steps") == [("undone",)] * 2

async def test_rollback_of_an_upsert_restores_or_deletes_its_row_unless_that_has_changed(start):
    sql("create table addresses (email text primary key, city text); insert into addresses values ('ada', 'Rome')")
    assert await finish(await start(MoveThenFail, ["ada", "bob"])) is Outcome.UNDONE
    assert sql("select * from addresses") == [("ada", "Rome")]
    assert sql("select state from rescind_steps") == [("undone",)] * 2
    for old in (None, "Paris"):
        with stock.sessions.begin() as db, pytest.raises(Conflict):
            addresses.restore_city(db, "ada", "Oslo", old)

async def is_waiting(handle):
    with suppress(WorkflowQueryFailedError):  # before the block is entered
        return any(step.waits for step in (await handle.query("rescind_report", result_type=SagaReport)).steps)

@pytest.mark.parametrize(
    ("verdict", "is_lost", "outcome", "emails", "payments"),
    [
        ("approve", False, Outcome.COMPLETED, 1, 1),
        ("reject", False, Outcome.UNDONE, 0, 0),
        ("approve", True, Outcome.INCOMPLETE, 1, 0),
    ],
)
async def test_email_waits_for_decision(start, monkeypatch, verdict, is_lost, outcome, emails, payments):
    mailbox = []

    def send(message):
        mailbox.append(message)
        if is_lost:
            raise ConnectionError("the reply was lost")

    monkeypatch.setattr(invoices, "print", send, raising=False)
    handle = await start(InvoiceOrder)
    while not await is_waiting(handle):
        await asyncio.sleep(0.1)
    assert (len(mailbox), len(shop.list_records())) == (0, 1)
    await handle.execute_update(verdict, DECISION)
    assert await finish(handle) is outcome
    assert (len(mailbox), len(shop.list_records())) == (emails, payments)

async def test_rollback_keeps_only_the_earlier_membership(start):
    groups.members.add(("staff", "ada"))
    assert await finish(await start(JoinThenFail, ["ada", "bob"])) is Outcome.UNDONE
    assert groups.members == {("staff", "ada")}
"""

JOIN_THEN_FAIL = """
from datetime import timedelta
from temporalio import workflow
from temporalio.exceptions import ApplicationError
from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from groups import add_member

@workflow.defn
class JoinThenFail:
    @workflow.run
    async def run(self, _: str, users: list[str]) -> None:
        async with Saga():
            for user in users:
                await workflow.execute_activity(
                    add_member, args=["staff", user], start_to_close_timeout=timedelta(seconds=20)
                )
            raise ApplicationError("the group is full")

@workflow.defn
class AddThenFail:
    @workflow.run
    async def run(self, _: str, emails: list[str]) -> None:
        async with Saga():
            for email in emails:
                await workflow.execute_activity("add_customer", email, start_to_close_timeout=timedelta(seconds=20))
            raise ApplicationError("the shop is closed")

@workflow.defn
class MoveThenFail:
    @workflow.run
    async def run(self, _: str, emails: list[str]) -> None:
        async with Saga():
            for email in emails:
                await workflow.execute_activity(
                    "set_city", args=[email, "Oslo"], start_to_close_timeout=timedelta(seconds=20)
                )
            raise ApplicationError("the move is off")
"""


@pytest.mark.release
def test_sample_steps_work_in_generated_project(tmp_path: Path) -> None:
    """The decision is the one that the page shows."""
    write_project(tmp_path)
    use_recipe(tmp_path, "stock", "reserve", "release")
    write_files("docs/approvals.md", tmp_path)
    (tmp_path / "groups.py").write_text(text("docs/samples/providers/quirks.py"))
    (tmp_path / "member.py").write_text(JOIN_THEN_FAIL)
    decision = text("docs/approvals.md").partition("```json\n")[2].partition("```")[0]
    (tmp_path / "test_recipes.py").write_text(f"{TESTS}\nDECISION = {decision}")
    process = run_pytest(tmp_path, "test_recipes.py", "--tb=short", STOCK_URL="postgresql+psycopg://")
    assert "7 passed" in process.stdout, process.stdout + process.stderr
