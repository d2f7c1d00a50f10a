"""An operator follows `docs/backup.md` after 200 sagas have outlived a dump or a standby.

The provider has neither keys nor a search, so its books show every repeated or missing refund.

The drill runs after a real dump, and after the promotion of a standby that lags. The sagas have refunds without keys,
waivers, manual refunds and pivots after the backup, and the provider's books must be exact.
"""

import asyncio
import json
import subprocess
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from itertools import cycle, islice

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Retries, Risk, Saga, undoable
from rescind.cli._app import app as command_line
from rescind.ledger import Ledger
from rescind.reconciliation import Pace
from rescind.recovery import Sweeping
from tests.rescind.adapters.steps.app import App, RunBody, call, get_outcome, pause, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import eventually, until
from tests.support.commands import invoke_async, long_deadlines, point_at  # noqa: F401  (an autouse fixture)
from tests.support.postgres_cluster import run_replicated_ledger
from tests.system.operations.test_incident import Providers

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

SAGAS = 200
STORIES = {
    "start | commit |": "debit",
    "start | fail |": "debit refund",
    "| start fail |": "debit refund",
    "| start | fail": "debit refund",
    "start block fail | hold refund_by_hand resolve |": "debit refund",
    "| start block fail hold refund_by_hand resolve |": "debit refund",
    "start block fail | waive |": "debit",
    "| start block fail waive |": "debit",
    "start block fail | unblock retry |": "debit refund",
    "start | block fail |": "debit refund",
    "start block fail waive | reopen unblock retry |": "debit refund",
    "start commit | undo |": "debit refund",
    "| start_sale | commit": "debit payout receipt",
    "start_sale | commit |": "debit payout receipt",
    "start_sale | block continue hold_receipt mail_by_hand confirm |": "debit payout receipt",
}
"""What happens before the backup, after it and after the repair, and the right books."""

BANK = Providers()


@activity.defn
async def take_money(order: str) -> None:
    BANK.post(order, "debit")


@activity.defn
async def return_money(order: str) -> None:
    BANK.post(order, "refund")


@activity.defn
async def pay_out(order: str) -> None:
    BANK.post(order, "payout")


@activity.defn
async def mail_receipt(order: str) -> None:
    BANK.post(order, "receipt")


KEYLESS = {"idempotent": False, "refused": ["Unavailable"]}
undoable(
    take_money,
    undo=return_money,
    creates=True,
    undo_idempotent=False,
    undo_retries=Retries(tries=1),
    **KEYLESS,
)
for function in (pay_out, mail_receipt):
    undoable(function, undo=None, risk=Risk.HIGH, **KEYLESS)


async def run_command(*words: str) -> str:
    result = await invoke_async(command_line, *words)
    assert result.code == 0, (words, result)
    return result.out


async def are_unresolved(workflow_ids: set[str]) -> bool:
    """Return whether `unresolved` lists exactly these workflows."""
    listed = json.loads(await run_command("unresolved", "--json", "--limit", str(SAGAS)))
    return {each["saga"].partition("/")[0] for each in listed} == workflow_ids


class Order:
    """One saga, and the operator who attends to it."""

    def __init__(self, app: App, inbox: Pager, name: str, story: str) -> None:
        self.app, self.inbox, self.name, self.story, self.fails, self.id = app, inbox, name, story, False, ""

    async def run_workflow(self, *, is_sale: bool) -> None:
        async with Saga(**{"pivot": pay_out, "approved": [pay_out, mail_receipt]} if is_sale else {}) as saga:
            await call(take_money, self.name)
            if is_sale:
                await call(pay_out, self.name)
            await pause()
            if self.fails:
                raise ApplicationError("out of stock")
            if is_sale:
                await call(mail_receipt, self.name, retry_policy=retries(1))
            await saga.commit(final=True)

    async def act(self, move: str) -> None:
        handle, blocked = (
            self.app.client.get_workflow_handle(self.id),
            {(self.name, "refund"), (self.name, "receipt")},
        )
        match move:
            case "start" | "start_sale":
                self.id = (
                    await self.app.start_paused(partial(self.run_workflow, is_sale=move != "start"))
                ).id
            case "commit" | "fail" | "continue":
                self.fails = move == "fail"
                await handle.signal(RunBody.resume)
                if move != "continue":
                    await get_outcome(handle)
                if blocked & BANK.down:
                    await eventually(lambda: self.inbox.was_alerted(handle), within=300)
            case "block" | "unblock":
                BANK.down ^= blocked
            case "refund_by_hand" | "mail_by_hand":
                BANK.books[self.name, "refund" if move == "refund_by_hand" else "receipt"] += 1
            case "hold" | "hold_receipt":
                await run_command(
                    "hold", self.id, "take_money#1" if move == "hold" else "mail_receipt#1", "--for", "6h"
                )
            case "confirm":
                await run_command(
                    move, self.id, "mail_receipt#1", "--result", '{"value": null}', "--note", "sent"
                )
                await get_outcome(handle)
            case "undo":
                await run_command(move, self.id, "--yes", "--note", "returned")
            case _:
                await run_command(move, self.id, "take_money#1", "--note", "checked")
                if move == "retry":
                    await eventually(lambda: BANK.books[self.name, "refund"] > 0, within=300)


async def play(orders: list[Order], phase: int) -> None:
    slots = asyncio.Semaphore(8)

    async def play_one(order: Order) -> None:
        async with slots:
            for move in order.story.split("|")[phase].split():
                await order.act(move)

    async with asyncio.TaskGroup() as group:
        for order in orders:
            group.create_task(play_one(order))


@pytest.mark.parametrize("loss", ["dump", "standby"])
async def test_repair_repeats_and_drops_no_refund(stack_environment, tmp_path, loss: str) -> None:
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    BANK.books.clear()
    BANK.down.clear()
    with run_replicated_ledger() as pair:
        app = App(address, await new_namespace(address, "drill"), pair.dsn)
        orders = [
            Order(app, inbox, f"order-{n}", story) for n, story in enumerate(islice(cycle(STORIES), SAGAS))
        ]
        steps = (take_money, return_money, pay_out, mail_receipt)
        serve = partial(app.serve, *steps, cache=1000, operations=True, alerts=[inbox], pace=Pace(retries=()))

        async def run_postgres_tool(name: str, *arguments: object) -> None:
            command = [pair.primary._programs / name, "--dbname", pair.primary.dsn(), *arguments]
            await asyncio.to_thread(subprocess.run, command, check=True)

        with point_at(address, app.namespace, pair.dsn):
            async with AsyncExitStack() as workers:
                await workers.enter_async_context(serve())
                await play(orders, 0)
                if loss == "dump":
                    await run_postgres_tool("pg_dump", "--format=custom", "--file", tmp_path / "dump")
                else:
                    await asyncio.to_thread(pair.stop_replication)
                await play(orders, 1)
                if loss == "dump":
                    await workers.aclose()
                    pair.primary.sql("drop schema rescind cascade")
                    await run_postgres_tool("pg_restore", tmp_path / "dump")
                    await run_command("ledger", "verify")
                    printed = json.loads(await run_command("restored", "--json"))
                    assert (printed["steps"], len(printed["sagas"]), printed["exceeds_retention"]) == (
                        {},
                        SAGAS,
                        False,
                    )
                    await workers.enter_async_context(serve())
                else:
                    await asyncio.to_thread(pair.fail_over)
                await play(orders, 2)
                stuck = {order.id for order in orders if order.story.endswith("block fail |")}
                # After a failover, the workers repair in the background, and may be retrying a step just now.
                await until(partial(are_unresolved, stuck), within=120)
                BANK.down.clear()
                await run_command("retry", "--tool", "take_money", "--yes")
                async with Ledger(pair.dsn, connections=1) as ledger:

                    async def have_all_ended() -> bool:
                        await look_once(app.client, "drill", Sweeping())
                        states = Counter(saga.state for saga in await ledger.sagas(limit=2 * SAGAS))
                        return states["closed"] + states["committed"] == SAGAS

                    await until(have_all_ended, within=300)
                    assert (await ledger.desk(), (await ledger.verify()).differences) == ([], [])
    assert BANK.books == {
        (order.name, entry): 1 for order in orders for entry in STORIES[order.story].split()
    }
