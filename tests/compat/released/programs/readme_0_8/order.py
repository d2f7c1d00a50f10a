import logging
from contextlib import suppress
from datetime import timedelta

from rescind import RescindPlugin, Saga, get_saga_report, idempotency_key, undoable
from rescind.cli import connect, run
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

payments: dict[str, str] = {}  # a fake provider's payments and refunds, by idempotency key
refunds: dict[str, str] = {}


@activity.defn
async def charge(order: str) -> str:
    payment = payments.setdefault(idempotency_key(), f"payment-{order}")
    print(f"charged {payment}, but the response is lost")
    raise TimeoutError


async def find_payment() -> str | None:
    payment = payments.get(idempotency_key())
    return None if payment in refunds.values() else payment


@activity.defn
async def refund(payment: str) -> None:  # receives what `charge` returned, or what the lookup found
    print("refunded", refunds.setdefault(idempotency_key(), payment))


undoable(charge, undo=refund, lookup=find_payment, idempotent=True, rejected=["CardDeclined"])


@workflow.defn
class Order:
    @workflow.run
    async def run(self, order: str, in_stock: bool) -> None:
        async with Saga() as saga:  # leaving without a commit undoes every step
            timeout, once = timedelta(seconds=20), RetryPolicy(maximum_attempts=1)
            await workflow.execute_activity(charge, order, start_to_close_timeout=timeout, retry_policy=once)
            if not in_stock:
                raise ApplicationError("out of stock")
            await saga.commit(final=True)


async def main() -> int:
    logging.disable(logging.WARNING)  # hides the worker's log
    client = await connect(plugins=[RescindPlugin()])  # or Temporal's own Client.connect
    async with Worker(client, task_queue="shop", workflows=[Order], activities=[charge, refund]):
        handle = await client.start_workflow(Order.run, args=["1", False], id="first-saga", task_queue="shop")
        with suppress(WorkflowFailureError):
            await handle.result()
        report = await get_saga_report(handle)
    assert report  # None only if the workflow opened no saga
    print(f"{report.outcome}: {report.error}")
    return 0


if __name__ == "__main__":
    run(main())
