"""Whenever the webhook comes, and whatever stops the saga, no order ships unpaid and no payment stays without an alert.

The page's `shop.py` runs unchanged in its own process, with the engine's real waits. The selected cases run at once.
"""

import asyncio
import socket
import sys
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from temporalio.client import Client

from rescind import get_saga_report
from rescind.ledger import Ledger, install
from tests.docs.pages import ROOT, write_files
from tests.rescind.namespaces import client_with_sweeper, new_namespace
from tests.rescind.sagas import event_name, eventually, until
from tests.support.application import LEDGER_LOGIN
from tests.support.databases import create_database
from tests.support.faults.process import Process
from tests.system.harness import fetch_verified_saga, wait_for_outcome
from tests.system.webhooks.provider import Provider, serve

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

DAY, DEADLINE, PATIENCE = 86_400, 30, 400
RECIPES = ("PayBySignal", "PayByPolling", "PayByCompletion")
CASES = {
    # The scenario, and what must become of the payment. Only `paid` ships.
    "on_time": "paid",
    "early": "paid",
    "twice": "paid",
    "failed_then_paid": "paid",
    "declined": "declined",
    "never": "voided",
    "late": "refunded",
    "after_the_rollback": "refunded",
    "settles_before_the_void": "refunded",
    "settles_despite_the_void": "alerted",
    "cancelled_then_paid": "refunded",
    "cancelled_and_never_paid": "voided",
    "terminated_then_paid": "refunded",
    "terminated_and_never_paid": "voided",
    "withdrawn": "voided",
    "killed_while_pending": "paid",
    "killed_during_the_call": "paid",
    "killed_during_the_void": "voided",
}
CELLS = [
    (recipe, case)
    for recipe in RECIPES
    for case in CASES
    if (case != "withdrawn" or recipe == "PayBySignal")
    # Polling gets no webhook.
    and (recipe != "PayByPolling" or case not in ("early", "twice", "failed_then_paid"))
]


class Shop:
    """The process with the worker and the web routes."""

    def __init__(self, folder: Path, environment: dict[str, str]) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        command = [sys.executable, "-m", "uvicorn", "shop:app", f"--port={port}"]
        environment = environment | {"SHOP_URL": f"http://127.0.0.1:{port}"}
        self._create = lambda name: Process(command, environment, folder / f"{name}.log", cwd=folder)
        self.stack, self.processes = AsyncExitStack(), list[Process]()

    async def start(self) -> None:
        self.processes.append(await self.stack.enter_async_context(self._create(len(self.processes))))
        await self.processes[-1].line("Uvicorn running", within=150)


@dataclass
class Order:
    """Plays one case. Each method is a key of `CASES`."""

    recipe: str
    case: str
    client: Client
    ledger: Ledger
    provider: Provider
    crash: asyncio.Barrier

    @property
    def name(self):
        return f"{self.recipe}-{self.case}"

    async def start(self, seconds=DAY, **hooks):
        self.provider.hooks |= {(self.name, moment): hook for moment, hook in hooks.items()}
        self.handle = await self.client.start_workflow(
            self.recipe, args=[self.name, seconds], id=self.name, task_queue="later"
        )
        await eventually(lambda: self.provider.list_payments(self.name), within=PATIENCE)
        return self.provider.list_payments(self.name)[0]

    async def wait_for_event(self, name):
        async for event in self.handle.fetch_history_events(wait_new_event=True):
            if event_name(event) == name:
                return

    async def wait_for_crash(self, _payment=None):
        await self.crash.wait()  # every such case is ready
        await self.crash.wait()  # the process is dead

    async def on_time(self):
        await self.provider.confirm(await self.start())

    async def early(self):
        """The webhook arrives before the response to the request that created the payment."""
        await self.start(created=self.provider.confirm)

    async def twice(self):
        event = self.provider.settle(await self.start())
        await asyncio.gather(self.provider.deliver(event), self.provider.deliver(event))
        await self.handle.result()
        await self.provider.deliver(event)

    async def failed_then_paid(self):
        await self.provider.confirm(payment := await self.start(), "failed")
        await self.provider.confirm(payment)

    async def declined(self):
        await self.provider.confirm(await self.start(), "declined")

    async def never(self):
        await self.start(DEADLINE)

    async def late(self):
        """The payment settles, and its webhook arrives, after the deadline and during the rollback."""
        await self.start(DEADLINE, void=self.provider.confirm)

    async def settles_before_the_void(self):
        async def settle(payment):
            self.event = self.provider.settle(payment)

        await self.start(DEADLINE, void=settle)

    async def after_the_rollback(self):
        await self.settles_before_the_void()
        await wait_for_outcome(self.handle)
        await self.provider.deliver(self.event)

    async def settles_despite_the_void(self):
        async def settle(payment):
            payment["status"] = "paid"

        await self.start(DEADLINE, voided=settle)

    async def cancelled_then_paid(self):
        """The deadline is a day away, so only the webhook can end a remote call."""
        payment = await self.start(void=self.confirm_if_pending)
        await self.handle.cancel()
        await self.wait_for_event("workflow_execution_cancel_requested")
        await self.confirm_if_pending(payment)

    async def confirm_if_pending(self, payment):
        if payment["status"] == "pending":
            await self.provider.confirm(payment)

    async def cancelled_and_never_paid(self):
        await self.start(DEADLINE if self.recipe == "PayByCompletion" else DAY)
        await self.handle.cancel()

    async def terminated_and_never_paid(self, **hooks):
        payment = await self.start(DEADLINE if self.recipe == "PayByCompletion" else DAY, **hooks)
        await self.handle.terminate()
        return payment

    async def terminated_then_paid(self):
        await self.confirm_if_pending(await self.terminated_and_never_paid(void=self.confirm_if_pending))

    async def withdrawn(self):
        await self.start()
        await self.handle.signal("withdraw")

    async def killed_while_pending(self):
        payment = await self.start()
        await self.wait_for_crash()
        await self.provider.confirm(payment)

    async def killed_during_the_call(self):
        has_crashed = asyncio.Event()

        async def crash(_payment):
            await self.wait_for_crash()
            has_crashed.set()

        payment = await self.start(created=crash)
        await has_crashed.wait()
        await self.provider.confirm(payment)

    async def killed_during_the_void(self):
        """A final decline needs no void, so only the shop is told of one, and the payment stays pending."""

        async def reopen(payment):
            payment["status"] = "pending"

        payment = await self.start(voided=self.wait_for_crash)
        if self.recipe == "PayByPolling":
            payment["status"], self.provider.hooks[self.name, "created"] = "declined", reopen
        await self.provider.deliver(payment | {"status": "declined"})
        await wait_for_outcome(self.handle)
        report = await get_saga_report(self.handle)
        if self.recipe != "PayByCompletion":  # Rescind cannot see whether a remote compensation sent its key
            assert report.is_fully_undone, str(report.steps[0].restoration)

    async def play(self):
        """Return whether the order shipped, the states of its steps, and the status and refunds of each payment."""
        await getattr(self, self.case)()
        _, result = await wait_for_outcome(self.handle)
        states = []

        async def is_decided():
            states[:] = [
                each.state
                for each in (await fetch_verified_saga(self.ledger, self.client, self.handle)).effects
            ]
            return result == f"shipped {self.name}" or states[0] in ("undone", "absent", "stuck", "in_doubt")

        await until(is_decided, within=PATIENCE)
        payments = [(each["status"], each["refunds"]) for each in self.provider.list_payments(self.name)]
        return result == f"shipped {self.name}", states, payments


@pytest.fixture(scope="module")
async def runs(request, stack_environment, tmp_path_factory):
    """The selected cells' results, and the shop's log."""
    cells = [item.callspec.params["cell"] for item in request.session.items if item.path == request.path]
    write_files("docs/webhooks.md", folder := tmp_path_factory.mktemp("webhooks"))
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    namespace = await new_namespace(address := stack_environment["TEMPORAL_ADDRESS"], "webhooks")
    client, provider, results = await Client.connect(address, namespace=namespace), Provider(), {}
    crashing = [cell for cell in cells if cell[1].startswith("killed")]
    crash = asyncio.Barrier(len(crashing) + 1)
    async with serve(provider.app) as url, Ledger(dsn, connections=2) as ledger, client_with_sweeper(client):
        settings = {"PAYMENTS_URL": url, "TEMPORAL_NAMESPACE": namespace, "RESCIND_LEDGER_DSN": dsn}
        settings |= {"RESCIND_SWEEP_EVERY": "5", "PYTHONPATH": str(ROOT), "NO_PROXY": "*"}
        shop = Shop(folder, stack_environment | settings)

        async def play(cell):
            try:
                async with asyncio.timeout(PATIENCE):
                    results[cell] = await Order(*cell, client, ledger, provider, crash).play()
            except Exception as error:  # noqa: BLE001  (fails only this cell's test)
                results[cell] = error

        async with shop.stack:
            await shop.start()
            playing = [asyncio.create_task(play(cell)) for cell in crashing]
            if crashing:
                await asyncio.wait_for(crash.wait(), PATIENCE)
                await shop.processes[-1].kill()
                await crash.wait()
                await shop.start()
            await asyncio.gather(*playing, *(play(cell) for cell in cells if cell not in crashing))
            alerts = [f"HIGH: {'-'.join(cell)} " for cell in cells if CASES[cell[1]] == "alerted"]
            with suppress(AssertionError, TimeoutError):  # the cell's test reports a missing alert
                await eventually(lambda: all(alert in shop.processes[-1].log for alert in alerts))
    await provider.close()
    return results, "".join(process.log for process in shop.processes)


@pytest.mark.one_case
@pytest.mark.parametrize("cell", CELLS, ids="-".join)
def test_order_ships_only_if_paid_and_a_payment_stays_only_with_an_alert(cell, runs):
    result, expected = runs[0][cell], CASES[cell[1]]
    if isinstance(result, Exception):
        raise result
    if cell == ("PayBySignal", "declined"):  # its step has succeeded, and so is compensated
        expected = "voided"
    assert (
        result
        == {
            "paid": (True, ["applied", "applied"], [("paid", 0)]),
            "declined": (False, ["absent"], [("declined", 0)]),
            "voided": (False, ["undone"], [("voided", 0)]),
            "refunded": (False, ["undone"], [("refunded", 1)]),
            "alerted": (False, ["stuck"], [("paid", 0)]),
        }[expected]
    )
    alerts = [line for line in runs[1].splitlines() if "needs an operator" in line and "HIGH" in line]
    assert any(f"{'-'.join(cell)} " in line for line in alerts) == (expected == "alerted"), alerts
