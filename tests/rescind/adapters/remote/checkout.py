"""A saga with one remote payment. The task queue selects the declaration."""

from dataclasses import dataclass, replace
from datetime import timedelta

from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga
from rescind._core.adapters._remote import undoable_remote

with workflow.unsafe.imports_passed_through():
    from tests.rescind.adapters.remote.payments import Payment, Payments

COMMON = {
    "idempotent": True,
    "undo_idempotent": True,
    "creates": True,
    "lookup_by_key": True,
    "refused": ["Declined"],
}
BY_NAME = {
    **COMMON,
    "undo": "Repay",
    "lookup": "FindPayment",
    "parameters": {"payment": Payment, "unused": str},
}
VARIANTS = {
    "blind": {"lookup": None, "idempotent": False},
    "unsure": {"lookup": None, "undo_if_unsure": True, "undo_args": lambda args, _: [args.payment]},
    "unkeyed": {"lookup_by_key": False, "creates": True},
    "locked": {"acts_on": ("account/{folder}",), "lock": True},
    "approved": {"ask": True},
}

undoable_remote("Pay", **BY_NAME)
for queue, options in VARIANTS.items():
    undoable_remote("Pay", task_queue=queue, name=f"remote.{queue}.pay", **BY_NAME | options)
for operation in (Payments.pay, Payments.pay_later):
    undoable_remote(operation, service=Payments, undo=Payments.repay, lookup=Payments.find, **COMMON)


@dataclass
class Order:
    """`via` is a task queue or `nexus.OPERATION`. After paying, the saga does `then`: fail, repay, wait or commit."""

    payment: Payment
    via: str
    then: str = "fail"
    seconds: float = 60
    activity_id: str | None = None
    undoable_only: bool = True
    key: str | None = None


@workflow.defn
class Checkout:
    """Fails with the payment's result as its message, unless it commits."""

    @workflow.run
    async def run(self, order: Order) -> str:
        async with Saga(undoable_only=order.undoable_only, key=order.key) as saga:
            receipt = await pay(order)
            await workflow.wait_condition(lambda: order.then != "wait")
            if order.then == "repay":
                await pay(replace(order, via="nexus.repay"))
            if order.then in ("fail", "repay"):
                raise ApplicationError(str(receipt), type="OutOfStock")
            await saga.commit()
        return receipt


async def pay(order: Order) -> str:
    timeout = timedelta(seconds=order.seconds)
    if order.via.startswith("nexus."):
        client = workflow.create_nexus_client(service=Payments, endpoint=workflow.info().namespace)
        operation = getattr(Payments, order.via.removeprefix("nexus."))
        return await client.execute_operation(
            operation, order.payment, schedule_to_close_timeout=timeout, headers={"tenant": "acme"}
        )
    return await workflow.execute_activity(
        "Pay",
        order.payment,
        task_queue=order.via,
        activity_id=order.activity_id,
        schedule_to_close_timeout=timeout,
    )


@workflow.defn
class CallByName:
    """Calls an activity that this process has not declared."""

    @workflow.run
    async def run(self, queue: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(
                "hold_crate", "a", task_queue=queue, start_to_close_timeout=timedelta(seconds=60)
            )
            await saga.commit()
