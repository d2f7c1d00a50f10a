import os
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from temporalio.client import WorkflowFailureError
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError, RPCStatusCode

from rescind import Grade, Outcome, SagaReport, get_saga_report
from rescind.cli import connect
from rescind.ledger import Ledger, SagaPurged
from rescind.recovery import UndoSagaInput, start_undo
from workflow import PlaceOrder


@asynccontextmanager
async def lifespan(app: FastAPI):
    app.state.client = await connect()  # beside `rescind dev`, this also sets RESCIND_LEDGER_DSN
    async with Ledger(os.environ["RESCIND_LEDGER_DSN"]) as app.state.ledger:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/orders/{order}")
async def place_order(order: str, item: str) -> str:
    try:
        handle = await app.state.client.start_workflow(
            PlaceOrder.run,
            args=[order, item],
            id=f"order-{order}",
            task_queue="orders",
            id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
        )
        await handle.result()
    except WorkflowAlreadyStartedError:
        raise HTTPException(409, "The order was already submitted.") from None
    except WorkflowFailureError:
        report = await get_saga_report(handle)
        if report and report.is_fully_undone:
            raise HTTPException(422, "The order failed and was rolled back.") from None
        if report and report.status == "undone" and not report.beside and Grade.RESIDUE not in report.grades:
            raise HTTPException(422, "The order failed, and its undo could not be verified.") from None
        raise HTTPException(500, "The order failed, and part of it may remain.") from None
    return "shipped"


@app.get("/orders/{order}")
async def get_status(order: str) -> str:
    handle = app.state.client.get_workflow_handle(f"order-{order}")
    try:
        report = await get_saga_report(handle, ledger=app.state.ledger)
    except SagaPurged:
        raise HTTPException(410, "The order is too old.") from None
    except RPCError as error:
        if error.status is RPCStatusCode.NOT_FOUND:
            raise HTTPException(404, "The order is unknown.") from None
        raise
    return report.status if report else "not started"


@app.post("/orders/{order}/cancel")
async def cancel_order(order: str) -> str:
    client = app.state.client
    try:
        placed = await get_saga_report(client.get_workflow_handle(f"order-{order}"))
    except RPCError as error:
        if error.status is RPCStatusCode.NOT_FOUND:
            raise HTTPException(404, "The order is unknown, or too old to cancel.") from None
        raise
    if not placed or placed.outcome is not Outcome.COMPLETED:
        raise HTTPException(409, "Only a completed order can be cancelled.")
    request = UndoSagaInput(
        saga=placed.saga,
        who="web shop",
        why="the customer cancelled",
        committed=True,
        task_queue="orders",
        let_stand=("send_receipt",),  # the irreversible steps that may stay, if the order has any
    )
    try:
        undo = await start_undo(client, request, join=False)
        is_undone = (await undo.result()).is_fully_undone
    except WorkflowAlreadyStartedError:
        raise HTTPException(409, "A cancellation is already in progress.") from None
    except WorkflowFailureError as error:
        kind = getattr(error.cause, "type", None)
        if kind == "UndoRefused":
            raise HTTPException(409, "The order can no longer be cancelled.") from None
        is_undone = kind == "UndoIncomplete" and has_left_only_receipt(error.cause.details[0])
    if not is_undone:
        raise HTTPException(500, "The cancellation could not be confirmed, and part of the order may remain.")
    return "cancelled and refunded"


def has_left_only_receipt(details: object) -> bool:
    report = SagaReport.model_validate(details)
    if report.outcome is not Outcome.LEFT or report.beside:
        return False
    others = [step for step in report.steps if not step.step.startswith("send_receipt#")]
    grades = {step.restoration.grade for step in others if step.restoration}
    return grades.isdisjoint({Grade.RESIDUE, Grade.UNVERIFIED})
