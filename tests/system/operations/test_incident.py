"""One outage strands 300 sagas, and three commands or three console actions finish them.

The providers do not deduplicate, so any repeated call shows in their books.
"""

import asyncio
import html
import re
import sys
from collections import Counter
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

import httpx
import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Retries, Risk, Saga, undoable
from rescind._core._timings import TIMINGS, Timings
from rescind.console._backend import Backend
from rescind.ledger import Ledger, install
from rescind.reconciliation import Pace
from tests.rescind.adapters.steps.app import App, call, get_outcome, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.console.site import connect_to, open_client, run_console, submit_bulk
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import eventually
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import point_at
from tests.support.databases import create_database

pytestmark = [pytest.mark.trial, pytest.mark.timeout(1800)]

KINDS = ["receipt"] * 150 + ["label"] * 50 + ["refund"] * 100
"""What fails in each order. The wait for a label expires, so those workflows need a reset."""
ACTIONS = [("resume", "mail_buyer"), ("resume", "order_label"), ("retry", "debit_buyer")]


@dataclass
class Providers:
    """The calls that are unavailable, and those that took effect, each as an order and an action."""

    down: set[tuple[str, str]] = field(default_factory=set)
    books: Counter[tuple[str, str]] = field(default_factory=Counter)

    def post(self, order: str, action: str) -> None:
        if (order, action) in self.down:
            raise ApplicationError("the service is unavailable", type="Unavailable")
        self.books[order, action] += 1


PROVIDERS = Providers()


@activity.defn
async def debit_buyer(order: str) -> None:
    PROVIDERS.post(order, "debit")


@activity.defn
async def repay_buyer(order: str) -> None:
    PROVIDERS.post(order, "refund")


@activity.defn
async def pay_vendor(order: str, reference: str) -> None:
    PROVIDERS.post(order, "payout")


@activity.defn
async def order_label(order: str, reference: str) -> None:
    PROVIDERS.post(order, "label")


@activity.defn
async def mail_buyer(order: str, reference: str) -> None:
    PROVIDERS.post(order, "receipt")


FORWARD = [pay_vendor, order_label, mail_buyer]
undoable(
    debit_buyer,
    undo=repay_buyer,
    idempotent=False,
    refused=["Unavailable"],
    undo_retries=Retries(tries=1),
    undo_idempotent=False,
    creates=True,
)
for function in FORWARD:
    undoable(function, undo=None, risk=Risk.HIGH, idempotent=False, refused=["Unavailable"])


async def strand(app: App, inbox: Pager, slots: asyncio.Semaphore, order: str, kind: str) -> str:
    """Start an order that the outage stops, and return its workflow ID once it has alerted."""

    async def body() -> None:
        wait = timedelta(seconds=1 if kind == "label" else 86400)
        async with Saga(pivot=pay_vendor, approved=FORWARD, reference=order, approval_within=wait) as saga:
            await call(debit_buyer, order)
            if kind == "refund":
                raise ApplicationError("out of stock")
            for step in FORWARD:
                await call(step, order, str(workflow.uuid4()), retry_policy=retries(1))
            await saga.commit()

    async with slots:
        PROVIDERS.down.add((order, kind))
        handle = await app.start(body)
        if kind in ("label", "refund"):
            assert await get_outcome(handle) == "UndoIncomplete"
        await eventually(lambda: any(alert.reference == order for alert in inbox.alerts), within=300)
    return handle.id


async def run_command(verb: str, tool: str) -> None:
    """Run a command in a process of its own, which a cancellation kills."""
    words = ("-m", "rescind", verb, "--tool", tool, "--yes")
    process = await asyncio.create_subprocess_exec(sys.executable, *words, stdout=asyncio.subprocess.PIPE)
    try:
        output, _ = await process.communicate()
    except asyncio.CancelledError:
        process.kill()
        await process.communicate()
        raise
    assert process.returncode == 0, output.decode()[-3000:]


async def click(web: httpx.AsyncClient, verb: str, tool: str) -> None:
    """Follow a row's button from the start page, and submit the preview. A cancellation closes the connection."""
    links = re.findall(rf'href="(/{verb}\?[^"]*{tool}[^"]*)"', (await web.get("/")).text)
    preview = await web.get(html.unescape(links[0]), timeout=300)
    (await submit_bulk(web, preview, timeout=900)).raise_for_status()


@pytest.mark.parametrize("way", ["commands", "console"])
async def test_three_actions_end_an_outage(stack_environment: dict[str, str], way: str) -> None:
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox, slots = stack_environment["TEMPORAL_ADDRESS"], Pager(), asyncio.Semaphore(10)
    app = App(address, await new_namespace(address, "incident"), dsn)
    orders = {f"{way}-{number}": kind for number, kind in enumerate(KINDS)}
    pace = Pace(retries=())  # no refund may be retried by itself
    PROVIDERS.books.clear()
    with point_at(address, app.namespace, dsn), pytest.MonkeyPatch.context() as patch:
        patch.setattr(TIMINGS, "in_flight_poll_seconds", Timings().in_flight_poll_seconds)
        async with (
            app.serve(
                debit_buyer, repay_buyer, *FORWARD, cache=1000, operations=True, alerts=[inbox], pace=pace
            ),
            Ledger(dsn, connections=2) as ledger,
            run_console(Backend(connect_to(app.client), dsn, app.namespace)) as console,
            open_client(console.url) as web,
        ):
            ids = await asyncio.gather(*(strand(app, inbox, slots, *order) for order in orders.items()))
            groups = {alert.group_key for alert in inbox.alerts if alert.total}
            assert groups == {"failed/mail_buyer", "failed/order_label", "undo-failed/debit_buyer"}
            PROVIDERS.down.clear()
            act, halfway = (
                run_command if way == "commands" else partial(click, web),
                PROVIDERS.books.total() + len(orders) // 4,
            )
            interrupted = asyncio.create_task(act(*ACTIONS[0]))
            await eventually(lambda: PROVIDERS.books.total() >= halfway or interrupted.done(), within=600)
            assert interrupted.cancel(), interrupted.exception()
            await asyncio.wait([interrupted])
            for action in ACTIONS:
                await act(*action)
            await asyncio.gather(*(get_outcome(app.client.get_workflow_handle(name)) for name in ids))
            assert (await ledger.desk(), await ledger.list_stalls(), (await ledger.verify()).differences) == (
                [],
                [],
                [],
            )
    assert PROVIDERS.books == {
        (order, action): 1
        for order, kind in orders.items()
        for action in (["debit", "refund"] if kind == "refund" else ["debit", "payout", "label", "receipt"])
    }
