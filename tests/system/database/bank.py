"""A bank that does not deduplicate, and a worker whose sagas charge it."""

import asyncio
import itertools
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    RescindPlugin,
    Restoration,
    Result,
    Saga,
    Tool,
    remember,
)
from rescind.recovery import Sweeping
from tests.rescind.namespaces import client_with_sweeper, new_namespace

STEPS = [1, 2, 3]
WAITING_FOR_STANDBY = "select 1 from pg_stat_activity where wait_event = 'SyncRep' and usename = 'worker'"


class Charge(Request):
    """One step of an order."""

    order: str
    step: int


class Charged(Result):
    """The new charge."""

    id: int


@dataclass
class Bank:
    """External state. A hook runs once, at the point that its key names."""

    client: Client
    charges: dict[int, Charge] = field(default_factory=dict)
    calls: Counter[Charge] = field(default_factory=Counter)
    hooks: dict[str, Callable[[], Awaitable[object]]] = field(default_factory=dict)
    alerted: set[str] = field(default_factory=set)

    async def run_hook(self, point: str) -> None:
        if hook := self.hooks.pop(point, None):
            await hook()

    def list_charged_steps(self, order: str) -> list[int]:
        return sorted(charge.step for charge in list(self.charges.values()) if charge.order == order)

    async def place_order(self, order: str, tool: str, *, fails: bool = False) -> str | None:
        """Run a saga and return `completed` or its failure type. A saga that hangs fails the test."""
        try:
            async with asyncio.timeout(180):
                await self.client.execute_workflow(Order.run, args=[tool, fails], id=order, task_queue="bank")
        except WorkflowFailureError as failure:
            return getattr(failure.cause, "type", None)
        return "completed"


_banks: dict[str, Bank] = {}
_charge_ids = itertools.count()


def _get_bank() -> Bank:
    return _banks[activity.info().namespace]


def _define_tool(name: str, *, has_lookup: bool) -> Tool[Charge, Charged]:
    @activity.defn(name=name)
    async def charge(call: Call[Charge]) -> Charged:
        bank, charge_id = _get_bank(), next(_charge_ids)
        if "before-image" in bank.hooks:
            await bank.run_hook("before-image")
            await remember(call.request)
        bank.charges[charge_id] = call.request
        bank.calls[call.request] += 1
        await asyncio.sleep(0.05)  # the provider's latency
        await bank.run_hook("charged")
        return Charged(id=charge_id)

    @activity.defn(name=f"refund_{name}")
    async def refund(receipt: Receipt[Charge, Charged]) -> Restoration:
        _get_bank().charges.pop(receipt.result.id, None)
        await _get_bank().run_hook("refunded")
        return Restoration.exact()

    @activity.defn(name=f"find_{name}")
    async def find(call: Call[Charge]) -> Applied[Charged] | Absent:
        ids = [charge_id for charge_id, request in _get_bank().charges.items() if request == call.request]
        return Applied(result=Charged(id=ids[0])) if ids else Absent()

    return Tool(
        name=f"bank.{name}",
        description="Charge an account.",
        forward=charge,
        compensate=refund,
        lookup=find if has_lookup else None,
        is_reversible=True,
    )


TOOLS = {name: _define_tool(name, has_lookup=name == "looked_up") for name in ("looked_up", "call_once")}


@workflow.defn(sandboxed=False)
class Order:
    """Makes three charges, then commits or fails."""

    @workflow.run
    async def run(self, tool: str, fails: bool) -> None:
        async with Saga() as saga:
            for step in STEPS:
                await saga.step(TOOLS[tool], Charge(order=workflow.info().workflow_id, step=step))
            if fails:
                raise ApplicationError("declined", non_retryable=True)
            await saga.commit()


class _Pager:
    name = "pager"

    async def send(self, alert: Any) -> None:
        if alert.saga:
            _get_bank().alerted.add(alert.saga.partition("/")[0])


@asynccontextmanager
async def run_bank(address: str, dsn: str) -> AsyncGenerator[Bank]:
    """Run a worker in a new namespace. Its sweeper runs only when the schedule is triggered."""
    plugin = RescindPlugin(
        TOOLS.values(), ledger=dsn, alerts=[_Pager()], sweeping=Sweeping(every=timedelta(days=3650))
    )
    client = await Client.connect(address, namespace=await new_namespace(address, "bank"), plugins=[plugin])
    bank = _banks[client.namespace] = Bank(client)
    async with client_with_sweeper(client), Worker(client, task_queue="bank", workflows=[Order]):
        assert await bank.place_order("warm-up", "looked_up") == "completed"
        yield bank
