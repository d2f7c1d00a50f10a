import asyncio
from contextlib import suppress
from datetime import timedelta
from itertools import count

from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Create, RescindPlugin, Saga, get_saga_report, idempotency_key, undoable
from rescind.cli import connect

payments: dict[str, str] = {}  # the provider's payments, with the key of each
numbers = count(1)


@activity.defn
async def charge() -> str:
    payment = f"payment-{next(numbers)}"
    payments[payment] = idempotency_key()
    print("charged, but the response is lost")
    raise TimeoutError


async def find_payment() -> str | None:
    key = idempotency_key()
    found = next((payment for payment in payments if payments[payment] == key), None)
    print("the lookup finds", found)
    return found


@activity.defn
async def refund(payment: str) -> None:
    payments.pop(payment, None)
    print("refunded", payment)


undoable(
    charge,
    undo=refund,
    writes=Create(lookup=find_payment),
    idempotent=False,  # a repeated request would charge again
    undoes_remainder=True,  # a repeated refund finds nothing left to refund
    max_provider_delay=timedelta(0),  # this provider never acts after the call has ended
)


@workflow.defn
class Order:
    @workflow.run
    async def run(self) -> None:
        async with Saga():
            await workflow.execute_activity(charge, start_to_close_timeout=timedelta(seconds=20))
            raise ApplicationError("out of stock")


async def main() -> None:
    client = await connect(plugins=[RescindPlugin()])
    async with Worker(client, task_queue="lost", workflows=[Order], activities=[charge, refund]):
        handle = await client.start_workflow(Order.run, id="lost-response", task_queue="lost")
        with suppress(WorkflowFailureError):
            await handle.result()
        print("fully undone:", (await get_saga_report(handle)).is_fully_undone)


if __name__ == "__main__":
    asyncio.run(main())
