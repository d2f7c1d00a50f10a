"""What a worker logs of an activity's failure."""

import logging
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import undoable
from rescind._core.plugin._traceback_filter import TOOL_TRACEBACK_FILTER
from rescind._core.protocol._payloads import FailedAttempt
from tests.rescind.sagas import Sagas
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci


@activity.defn
async def fail() -> None:
    """An activity of the application's own."""
    raise ValueError("its own words")


@workflow.defn
class Fail:
    """A workflow without a saga."""

    @workflow.run
    async def run(self, plan: Plan) -> None:
        """Fail."""
        await workflow.execute_activity(
            fail, start_to_close_timeout=timedelta(seconds=60), retry_policy=RetryPolicy(maximum_attempts=1)
        )


@pytest.mark.parametrize(
    ("workflow_run", "planned", "words"),
    [
        (MakeThings.run, "refuse", ": Refused: a is not allowed"),
        (MakeThings.run, "bug", None),
        (Fail.run, "ok", None),
    ],
    ids=["a refusal", "a bug in a tool", "an activity of the application"],
)
async def test_failed_activity_logs_traceback_unless_refused(
    client: Client,
    sagas: Sagas,
    task_queue: str,
    world: World,
    caplog: pytest.LogCaptureFixture,
    workflow_run: Any,
    planned: Any,
    words: str | None,
) -> None:
    """A refusal is one line with the provider's words; for all else the traceback stays."""
    world.plan["make a"] = [planned] * 9
    with caplog.at_level(logging.WARNING, "temporalio.activity"):
        async with Worker(client, task_queue=task_queue, workflows=[MakeThings, Fail], activities=[fail]):
            with pytest.raises(WorkflowFailureError):
                await (await sagas.start(workflow_run, Plan(world=world.name, things=["a"]))).result()
    first = next(each for each in caplog.records if each.name == "temporalio.activity")
    assert first.getMessage().startswith("Completing activity as failed")
    assert (first.exc_info is None) is (words is not None)
    assert "\n" not in first.getMessage()
    assert words is None or first.getMessage().endswith(words)


@pytest.mark.parametrize("is_wrapped", [True, False])
def test_log_line_names_an_application_error_type_once(is_wrapped: bool) -> None:
    error = ApplicationError("no funds", FailedAttempt(state=None), type="Declined")
    error.__cause__ = ApplicationError("no funds", type="Declined") if is_wrapped else None
    record = logging.makeLogRecord({"msg": "failed", "exc_info": (type(error), error, None)})
    TOOL_TRACEBACK_FILTER.filter(record)
    assert record.getMessage() == "failed: Declined: no funds"


class Printer:
    """An application's class with a step."""

    @activity.defn
    async def print_receipt(self, order: str) -> str:
        return order

    @activity.defn
    async def void_receipt(self, label: str) -> None:
        pass


PRINT_RECEIPT = undoable(
    Printer.print_receipt, undo=Printer.void_receipt, idempotent=True, undo_idempotent=True, creates=True
)


@pytest.mark.parametrize("has_instance", [True, False])
async def test_worker_names_the_methods_of_a_step_without_an_instance(
    connect_app, task_queue, caplog, has_instance
):
    client, printer = await connect_app([PRINT_RECEIPT]), Printer()
    activities = [printer.print_receipt, printer.void_receipt] if has_instance else [fail]
    async with Worker(client, task_queue=task_queue, activities=activities):
        named = [name in caplog.text for name in ("Printer.print_receipt", "Printer.void_receipt")]
    assert named == [not has_instance] * 2
