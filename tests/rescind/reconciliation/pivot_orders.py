"""A sandboxed order whose steps are of any kind, and the providers that it calls."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from typing import Any

import nexusrpc
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from pydantic import BaseModel
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind import Risk, Saga, undoable, undoable_remote

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy
    from tests.rescind.sql.bank import STEPS

MINUTE = timedelta(minutes=1)
ONCE: dict[str, Any] = {"start_to_close_timeout": MINUTE, "retry_policy": RetryPolicy(maximum_attempts=1)}
PROVIDER_QUEUE = "provider"


class Item(BaseModel):
    """A thing in a toy world."""

    world: str
    name: str


def make(item: Item) -> str:
    world = toy.WORLDS[item.world]
    behaviour = world.next(f"make {item.name}")
    if behaviour == "refuse":
        raise ApplicationError("it is declined", type="Declined", non_retryable=True)
    if behaviour != "fail":
        world.make(item.name, "call")
    if behaviour != "ok":
        raise ApplicationError("the connection was reset", type="Reset", non_retryable=True)
    return item.name


def unmake(item: Item) -> None:
    toy.WORLDS[item.world].next(f"unmake {item.name}")
    toy.WORLDS[item.world].take_away(item.name)


@activity.defn
async def post_item(item: Item) -> str:
    return make(item)


@activity.defn
async def recall_item(item: Item) -> None:
    unmake(item)


@activity.defn
async def post_far(item: Item) -> str:
    return make(item)


@activity.defn
async def recall_far(item: Item) -> None:
    unmake(item)


@nexusrpc.service
class Courier:
    """`send` can be recalled, and `announce` cannot. `notify` has the name of another service's operation."""

    send: nexusrpc.Operation[Item, str]
    recall: nexusrpc.Operation[Item, None]
    announce: nexusrpc.Operation[Item, str]
    notify: nexusrpc.Operation[Item, str]


@service_handler(service=Courier)
class CourierHandler:
    """Acts on the toy world."""

    @sync_operation
    async def send(self, ctx: StartOperationContext, item: Item) -> str:
        return make(item)

    @sync_operation
    async def recall(self, ctx: StartOperationContext, item: Item) -> None:
        unmake(item)

    @sync_operation
    async def announce(self, ctx: StartOperationContext, item: Item) -> str:
        return make(item)

    @sync_operation
    async def notify(self, ctx: StartOperationContext, item: Item) -> str:
        return make(item)


@activity.defn
async def burn_item(item: Item) -> str:
    return make(item)


@activity.defn
async def burn_far(item: Item) -> str:
    return make(item)


_FAR: dict[str, Any] = {"idempotent": False, "rejected": ["Declined"], "task_queue": PROVIDER_QUEUE}
_NEXUS: dict[str, Any] = {"idempotent": True, "refused": ["Declined"], "service": Courier}
_RECALLED: dict[str, Any] = {"creates": True, "undo_idempotent": True}

undoable(
    post_item, undo=recall_item, idempotent=False, rejected=["Declined"], undo_idempotent=True, creates=True
)
undoable(burn_item, undo=None, risk=Risk.HIGH)
undoable_remote(post_far, undo=recall_far, **_RECALLED, **_FAR)
undoable_remote(burn_far, undo=None, risk=Risk.HIGH, **_FAR)
undoable_remote(Courier.send, undo=Courier.recall, **_RECALLED, **_NEXUS)
undoable_remote(Courier.announce, undo=None, risk=Risk.HIGH, **_NEXUS)
undoable_remote(Courier.notify, undo=Courier.recall, **_RECALLED, **_NEXUS)
undoable_remote("notify", undo="recall", **_RECALLED, **_NEXUS | {"service": "Mailroom"})

KINDS: dict[str, Any] = {
    "tool": toy.MAKE_BLIND,
    "activity": post_item,
    "local activity": post_item,
    "remote": post_far,
    "nexus": Courier.send,
    "database": STEPS["async"],
    "database call": STEPS["async"].do,
    "irreversible tool": toy.TELL_WORLD,
    "irreversible activity": burn_item,
    "irreversible remote": burn_far,
    "irreversible nexus": Courier.announce,
    "remote on another queue": post_far,
    "ambiguous nexus": Courier.notify,
    "critical tool": toy.SHOUT,
}


class Order(BaseModel):
    """The kinds of the steps `ship`, which is the pivot, and `bill`. `name` stands in for the pivot's object."""

    world: str
    ship: str = "tool"
    bill: str = "tool"
    name: str | None = None
    is_approved: bool = False
    fails: bool = False
    patience: float | None = None
    cents: int = 30


@workflow.defn
class ShipOrder:
    """Holds the money, ships and bills. Returns what the last two steps returned."""

    @workflow.run
    async def run(self, order: Order) -> list[str]:
        pivot = order.name or KINDS[order.ship]
        async with Saga(pivot=pivot, approved=[pivot] * order.is_approved) as saga:
            await saga.step(toy.MAKE_THING, toy.MakeThing(world=order.world, name="hold"), name="hold")
            results = [await call(saga, order, order.ship, "ship")]
            if order.fails:
                raise ApplicationError("the order has failed")
            if order.patience:
                with suppress(Exception):
                    async with asyncio.timeout(order.patience):
                        await call(saga, order, order.bill, "bill")
                await workflow.wait_condition(lambda: False)
            results.append(await call(saga, order, order.bill, "bill"))
            await saga.commit()
        return results


async def call(saga: Saga, order: Order, kind: str, name: str) -> str:
    step, item = KINDS[kind], Item(world=order.world, name=name)
    if kind.endswith("tool"):
        return (await saga.step(step, toy.MakeThing(world=order.world, name=name))).name
    if kind.startswith("database"):
        debited = await workflow.execute_activity(STEPS["async"].do, args=["ada", order.cents], **ONCE)
        return str(debited.balance)
    if kind.endswith("nexus"):
        courier = workflow.create_nexus_client(service=Courier, endpoint=workflow.info().namespace)
        return await courier.execute_operation(step, item, schedule_to_close_timeout=MINUTE)
    if "remote" in kind:
        queue = PROVIDER_QUEUE if kind.endswith("remote") else "another"
        return await workflow.execute_activity(step, item, task_queue=queue, schedule_to_close_timeout=MINUTE)
    execute = workflow.execute_local_activity if kind.startswith("local") else workflow.execute_activity
    return await execute(step, item, **ONCE)


@workflow.defn(sandboxed=False)
class ShipWithOwnApproval:
    """Has an Update with the name that operators would use."""

    @workflow.run
    async def run(self, order: Order) -> None:
        await ShipOrder().run(order)

    @workflow.update
    def approve(self) -> None: ...


ACTIVITIES = [post_item, recall_item, burn_item]
PROVIDER_ACTIVITIES = [post_far, recall_far, burn_far]
