"""A database step needs no further code for locks, `rescind undo`, agents or the testing kit."""

import asyncio
from datetime import timedelta
from typing import Any
from unittest.mock import patch
from uuid import uuid4

import psycopg
import pytest

from rescind import RescindPlugin
from rescind.sql import undoable_transaction
from rescind.testing import Law, RunVerdict
from tests.rescind.sagas import until
from tests.rescind.sql.bank import BANK, STEPS, AgentDebits, Debit, Plan, Transfer, get_client
from tests.rescind.sql.conftest import Site

pytestmark = pytest.mark.release


async def test_locked_step_waits_its_turn_and_is_undone_by_the_command(site: Site) -> None:
    async def is_waiting() -> bool:
        return second.id in await site.run_command("locks")

    first = await site.start_applied(step="locked")
    second = await site.start(step="locked", ending="commit")
    await until(is_waiting)
    await first.signal(Debit.release)
    assert ((await second.result()).balance, BANK.calls) == (70, ["do", "undo", "do"])
    await site.run_command("undo", second.id, "--yes")
    await site.until_state(second, "undone")
    assert site.balance == 100


async def test_agent_gets_the_result_or_the_violation_and_is_rolled_back(site: Site) -> None:
    paid, overdrawn = await (await site.sagas.start(AgentDebits.run, Plan(cents=60))).result()
    assert ("40" in paid, "accounts_cents_check" in overdrawn) == (True, True)
    assert (BANK.calls, site.balance) == (["do", "do", "undo"], 100)


@pytest.mark.timeout(900)
async def test_saga_passes_check_saga_without_an_alert(
    site: Site, rescind_check_saga, rescind_test_ledger
) -> None:
    def open_account() -> str:
        site.sql(f"insert into accounts values ('{(name := uuid4().hex)}', 100)")
        return name

    async def read_balance(name: str) -> list:
        return await asyncio.to_thread(site.sql, f"select cents from accounts where name = '{name}'")

    report = await rescind_check_saga(
        Transfer,
        open_account,
        read_balance,
        activities=STEPS["async"].activities,
        plugins=[RescindPlugin(ledger=rescind_test_ledger, sweeping=None)],
        at_a_time=4,
        patience=timedelta(minutes=5),
    )
    report.require()
    assert [point for point in report.points if point.found == RunVerdict.TOLD] == []


async def test_tool_passes_conformance_checks(site: Site, rescind_check_tool) -> None:
    class Balance:
        async def snapshot(self) -> int:
            return site.balance

        async def reset(self) -> None:
            site.sql("update accounts set cents = 100")

        def other_instance(self):
            return patch.object(site, "dsn", site.copy_database())

    await site.stack.aclose()
    BANK.client, tool = lambda: psycopg.AsyncConnection.connect(site.dsn), STEPS["async"].tool
    (await rescind_check_tool(tool, tool.request_type(name="ada", cents=3), Balance())).require()


@pytest.mark.parametrize(
    ("spares", "options"),
    [
        (False, {"detect_conflicts": False}),
        (True, {"detect_conflicts": False}),
        (False, {"effect_id": lambda *_: "7"}),
    ],
    ids=["wrong", "spares", "effect_id"],
)
async def test_advice_for_an_upsert_ends_its_lost_work(
    site: Site, rescind_check_tool, spares, options
) -> None:
    async def ensure(db: Any) -> bool:
        inserted = await db.execute("insert into tickets (id) values (7) on conflict (id) do nothing")
        return bool(inserted.rowcount)

    async def delete(db: Any, is_created: bool) -> None:
        if is_created or not spares:
            await db.execute("delete from tickets")

    class Tickets:
        async def snapshot(self) -> list:
            return site.sql("select id from tickets")

        async def reset(self) -> None:
            site.sql("delete from tickets")

    name = f"ensure_{uuid4().hex}"
    tool = undoable_transaction(get_client, ensure, undo=delete, activity_name=name, **options).tool
    report = await rescind_check_tool(tool, tool.request_type(), Tickets())
    if spares or "effect_id" in options:
        report.require()
    else:
        advice = {check.law: check.why for check in report.failed}[Law.EXISTING_EFFECT]
        assert "(in place of writes=Increment() or detect_conflicts=False)" in advice
        assert "lookup" not in advice
