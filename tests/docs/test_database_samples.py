"""The manual's Django project, and its step for other databases, survive the faults of `check_saga`."""

import shutil
import sys
from pathlib import Path

import psycopg
import pytest

from tests.docs.pages import ROOT, run_pytest, run_python, write_files
from tests.support.databases import create_database
from tests.support.forked import kill_on_exit, start

pytestmark = pytest.mark.release

BUY_TWICE = """
from django.test import Client
from shop.models import Item

Item.objects.create(name="piano", available=1)
print([Client().post("/buy/piano").status_code for _ in range(2)])
"""

CHECK_BOOKING = """
from datetime import timedelta
from uuid import uuid4

import pytest
from temporalio import workflow

from rescind import RescindPlugin, Saga

with workflow.unsafe.imports_passed_through():
    from sqlalchemy import text
    from bookings import book, engine, unbook
    from rescind.testing import RunVerdict

@workflow.defn
class Book:
    @workflow.run
    async def run(self, guest: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(book, guest, start_to_close_timeout=timedelta(seconds=60))
            await saga.commit()

def count_bookings(guest):
    with engine.connect() as db:
        return db.scalar(text("select count(*) from bookings where guest = :guest"), {"guest": guest})

@pytest.mark.asyncio
async def test_booking(rescind_check_saga, rescind_test_ledger):
    with engine.begin() as db:
        db.execute(text("create table bookings (step varchar(255) unique, guest text)"))
    plugin = RescindPlugin(ledger=rescind_test_ledger, sweeping=None)
    report = await rescind_check_saga(
        Book, lambda: uuid4().hex, count_bookings, activities=[book, unbook], plugins=[plugin]
    )
    report.require()
    assert not [point for point in report.points if point.found == RunVerdict.TOLD]
"""


@pytest.fixture
def shop(project: Path, stack_environment: dict[str, str]) -> dict[str, str]:
    """Copy the Django project, and return its environment."""
    shutil.copytree(ROOT / "docs/samples/django_project", project, dirs_exist_ok=True)
    dsn, _ = create_database(stack_environment)
    return stack_environment | {
        "SHOP_DSN": dsn,
        "DJANGO_SETTINGS_MODULE": "settings",
        "PYTHONPATH": str(ROOT),
    }


def test_django_view_sells_the_last_item_and_rolls_back_the_next_order(project: Path, shop) -> None:
    run_python(project, shop, "-m", "django", "migrate")
    with kill_on_exit(start([sys.executable, "-m", "django", "worker"], shop, cwd=project)):
        output = run_python(project, shop, "-m", "django", "shell", "-v0", "-c", BUY_TWICE)
    with psycopg.connect(shop["SHOP_DSN"]) as db:
        rows = db.execute("select available, shop_order.id from shop_item, shop_order").fetchall()
    assert (output.strip(), rows) == ("[200, 422]", [(0, 1)])


def test_django_project_passes_check_saga_on_its_test_database(project: Path, shop) -> None:
    """Django also fails if a connection of the worker keeps it from dropping that database."""
    output = run_python(project, shop, "-m", "django", "test", "--noinput")
    print(output)  # noqa: T201  (shown by `pytest -s`)
    assert "Found 3 test(s)" in output


def test_step_with_its_key_in_a_unique_column_passes_check_saga_on_sqlite(tmp_path: Path) -> None:
    write_files("docs/recipes.md", tmp_path)
    (tmp_path / "test_bookings.py").write_text(CHECK_BOOKING)
    process = run_pytest(tmp_path, "test_bookings.py", "--tb=short", BOOKINGS_URL=f"sqlite:///{tmp_path}/db")
    assert "1 passed" in process.stdout, process.stdout + process.stderr


CHECK_TENANTS = """
import asyncio
from concurrent.futures import ThreadPoolExecutor

import psycopg, pytest
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

import tenants
from rescind import RescindPlugin

@pytest.mark.asyncio
async def test_name_is_reserved_until_its_database_is_gone(rescind_test_ledger, rescind_test_temporal, monkeypatch):
    monkeypatch.setenv("TENANTS_DSN", rescind_test_ledger)
    plugin = RescindPlugin(ledger=rescind_test_ledger, sweeping=None)
    client = await Client.connect(rescind_test_temporal, plugins=[plugin])
    activities = [tenants.register, tenants.unregister, tenants.create_database, tenants.drop_database]

    def start(owner):
        return client.start_workflow(tenants.SignUp.run, args=["acme", owner], id=owner, task_queue="q")

    async def fail(handle):
        await handle.signal("verify", False)
        with pytest.raises(WorkflowFailureError) as failure:
            await handle.result()
        return failure.value.cause

    pool = ThreadPoolExecutor(100)
    async with Worker(
        client, task_queue="q", workflows=[tenants.SignUp], activities=activities, activity_executor=pool
    ):
        first = await start("ada")
        while not tenants.find_database("acme"):
            await asyncio.sleep(0.1)
        with psycopg.connect(rescind_test_ledger, dbname="acme"):
            assert (await fail(first)).type == "UndoIncomplete"
            assert (await fail(await start("bob"))).cause.type == "Taken"
        while tenants.owners:
            await asyncio.sleep(0.1)
    assert tenants.find_database("acme") is None
"""


@pytest.mark.trial
def test_tenant_keeps_its_name_while_its_database_cannot_be_dropped(tmp_path: Path) -> None:
    """Each compensation gets one attempt, which saves two minutes of retries."""
    write_files("docs/get-or-create.md", tmp_path)
    sample = tmp_path / "tenants.py"
    code = sample.read_text().replace(" Saga,", " Retries, Saga,")
    sample.write_text(
        code.replace("idempotent=True,", "idempotent=True, undo_retries=Retries(maximum_attempts=1),")
    )
    (tmp_path / "test_tenants.py").write_text(CHECK_TENANTS)
    process = run_pytest(tmp_path, "test_tenants.py", "--tb=short")
    assert "1 passed" in process.stdout, process.stdout + process.stderr
