"""The steps that the history shows are those that the workflow reports, for every kind of step."""

from contextlib import suppress
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.worker import Worker

from rescind import Saga, SagaReport, undoable_remote
from rescind._core.reports._history_steps import read_steps_from_history
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome
from tests.rescind.adapters.steps.bank import Bank
from tests.rescind.adapters.steps.test_saga_report import CREATE, Item, fail
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci


@activity.defn
async def ship(order: str) -> str:
    if order == "declined":
        raise ApplicationError("no such address", type="Declined", non_retryable=True)
    return "parcel-1"


@activity.defn
async def recall(_order: str) -> None:
    """Undo `ship`."""


def call_remote(order: str) -> Any:
    queue = f"{workflow.info().task_queue}-remote"
    return workflow.execute_activity("ship", order, task_queue=queue, schedule_to_close_timeout=60 * SECOND)


@pytest.mark.parametrize(
    ("is_quick", "should_commit", "state"),
    one_quick([(False, False, "undone"), (False, True, "applied"), (True, False, "undone")]),
)
async def test_history_has_the_workflows_steps(
    app: App, is_quick: bool, should_commit: bool, state: str
) -> None:
    bank = Bank("", "", "declined", "response lost")
    bank.declare(rejected=["Declined"], lookup=bank.find_by_key)
    undoable_remote(
        "ship", undo="recall", idempotent=True, refused=["Declined"], undo_idempotent=True, creates=True
    )

    async def body() -> None:
        async with Saga() as saga:
            await saga.step(CREATE, Item())
            await call("charge", "ada")
            await call("charge", "bob", activity_id="chosen/undo")
            with suppress(ActivityError):
                await call("charge", "declined")
            await call("charge", "found by the lookup")
            await call_remote("17")
            with suppress(ActivityError):
                await call_remote("declined")
            await (saga.commit() if should_commit else fail())

    remote = await Client.connect(app.address, namespace=app.namespace)
    async with (
        app.serve(*bank.activities, tools=[CREATE], cache=10, quick_steps=is_quick, operations=True),
        Worker(remote, task_queue=f"{app.queue}-remote", activities=[ship, recall]),
    ):
        await get_outcome(handle := await app.start(body))
        report = await handle.query("rescind_report", result_type=SagaReport)
    steps = [step.report for step in await read_steps_from_history(handle)]
    assert [step.state for step in steps] == [state, state, state, "absent", state, state, "absent"]
    fields = {"step", "tool", "state", "restoration"}
    assert [step.model_dump(include=fields) for step in steps] == [
        step.model_dump(include=fields) for step in report.steps
    ]
