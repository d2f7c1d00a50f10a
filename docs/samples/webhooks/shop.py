"""A shop that runs the three workflows of the manual's page "Steps that finish later", and receives their webhooks.

Save it as `shop.py` beside that page's other files, and run it with `uvicorn shop:app --port 8001`. The routes ignore a
webhook that arrives after its workflow or activity has ended. In production, also verify each webhook's signature.
"""

from contextlib import asynccontextmanager, contextmanager

from fastapi import FastAPI
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

from by_completion import PayByCompletion, await_payment
from by_polling import PayByPolling, poll_payment
from by_signal import PayBySignal, create_payment
from payments import UNPAID, cancel_payment, find_paid, recall, ship
from rescind import RescindPlugin, get_saga_report
from rescind.cli import connect

WORKFLOWS = [PayBySignal, PayByPolling, PayByCompletion]
ACTIVITIES = [create_payment, poll_payment, await_payment, find_paid, cancel_payment, ship, recall]


@asynccontextmanager
async def lifespan(app: FastAPI):
    app.state.client = await connect(plugins=[RescindPlugin()])
    async with Worker(app.state.client, task_queue="later", workflows=WORKFLOWS, activities=ACTIVITIES):
        yield


app = FastAPI(lifespan=lifespan)


@contextmanager
def ignore_late_webhook():
    try:
        yield
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise  # the provider sends the webhook again


@app.post("/webhooks/signal")
async def signal(payment: dict) -> None:
    handle = app.state.client.get_workflow_handle(payment["workflow"])
    with ignore_late_webhook():
        await handle.signal(PayBySignal.payment_ended, args=[payment["id"], payment["status"]])


@app.post("/webhooks/complete")
async def complete(payment: dict) -> None:
    handle = app.state.client.get_async_activity_handle(
        workflow_id=payment["workflow"], run_id=None, activity_id=payment["activity"]
    )
    with ignore_late_webhook():
        if payment["status"] == "paid":
            await handle.complete(payment["id"])
        elif payment["status"] in UNPAID:
            await handle.fail(ApplicationError("the payment was declined", non_retryable=True))


@app.post("/orders/{recipe}/{order}")
async def place_order(recipe: str, order: str) -> str:
    handle = await app.state.client.start_workflow(
        recipe, args=[order, 60], id=f"order-{order}", task_queue="later"
    )
    try:
        return await handle.result()
    except WorkflowFailureError:
        return f"failed, fully undone: {(await get_saga_report(handle)).is_fully_undone}"
