"""An invoice is undone only by a worker whose key belongs to the recorded account and mode."""

import os
import uuid

import pytest
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Saga
from rescind.tools.stripe import CREATE_INVOICE, CreateInvoice
from tests.rescind.tools.fake_providers import FakeProviders
from tests.support.app import ConnectApp


@activity.defn
async def replace_key(key: str) -> None:
    os.environ["RESCIND_STRIPE_API_KEY"] = key


@workflow.defn(sandboxed=False)
class BillAndFail:
    """Creates an invoice, changes the key of the worker, and fails."""

    @workflow.run
    async def run(self, request: CreateInvoice, later_key: str) -> None:
        async with Saga() as saga:
            await saga.step(CREATE_INVOICE, request)
            await workflow.execute_activity(
                replace_key, later_key, start_to_close_timeout=CREATE_INVOICE.timeout
            )
            raise ApplicationError("a later step failed")


@pytest.mark.parametrize(
    ("later_key", "error", "status"),
    [("sk_live_rotated", "SagaUndone", "void"), ("sk_test_fake", "UndoIncomplete", "open")],
)
async def test_undo_survives_rotation_and_escalates_in_another_mode(
    sandbox: FakeProviders,
    connect_app: ConnectApp,
    monkeypatch: pytest.MonkeyPatch,
    later_key: str,
    error: str,
    status: str,
) -> None:
    """The fake shows the invoice to every key, so only the recorded system can stop the undo."""
    monkeypatch.setenv("RESCIND_STRIPE_API_KEY", "sk_live_fake")
    customer, name = await sandbox.new_customer(), f"billing-{uuid.uuid4()}"
    request = CreateInvoice(customer=customer, order="O-1", amount=4200, currency="eur", description="A book")
    client = await connect_app([CREATE_INVOICE], own_namespace="billing")
    async with Worker(client, task_queue=name, workflows=[BillAndFail], activities=[replace_key]):
        with pytest.raises(WorkflowFailureError) as failed:
            await client.execute_workflow(
                BillAndFail.run, args=[request, later_key], id=name, task_queue=name
            )
    assert failed.value.cause.type == error
    assert [invoice.status for invoice in await sandbox.invoices(customer)] == [status]
