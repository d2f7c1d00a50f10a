"""A saga that commits on the ID of an undone effect is not failed, but is marked in every view and sends an alert."""

import uuid
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError

from rescind import Saga, SagaReport, get_saga_report, undoable
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._payloads import Notice
from rescind._operator._formatting import format_step_note
from rescind.reconciliation import Severity
from tests.rescind.alerts.notices import Channel
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Sagas
from tests.support.app import define_client

pytestmark = pytest.mark.ci

CHANNEL = Channel()


@activity.defn
async def charge_by_order(order: str) -> str:
    """Deduplicates by the order, unless its name asks for a new payment each time."""
    return f"pi_{uuid.uuid4().hex if order.startswith('new') else uuid.uuid5(uuid.NAMESPACE_OID, order).hex}1"


@activity.defn
async def refund_by_payment(payment: str) -> None:
    """Leaves the payment where the provider finds it by its order."""


undoable(charge_by_order, undo=refund_by_payment, idempotent=True, undo_idempotent=True, creates=True)


@workflow.defn(sandboxed=False)
class PayOrder:
    """Charges an order, and then fails or commits."""

    @workflow.run
    async def run(self, order: str, fails: bool) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(
                charge_by_order, order, start_to_close_timeout=timedelta(seconds=60)
            )
            if fails:
                raise ApplicationError("out of stock")
            await saga.commit()


client = define_client([], own_namespace="undone-result", alerts=[CHANNEL])
task_queue = define_task_queue(workflows=[PayOrder], activities=[charge_by_order, refund_by_payment])


@pytest.mark.parametrize("kind", ["same", "new"])
async def test_commit_on_a_refunded_payment_is_marked_and_alerted(sagas: Sagas, kind: str) -> None:
    order, client = f"{kind}-{uuid.uuid4()}", sagas.client
    options = {"id": order, "task_queue": sagas.task_queue}
    first = await client.start_workflow(PayOrder.run, args=[order, True], **options)
    with pytest.raises(WorkflowFailureError):
        await first.result()
    second = await client.start_workflow(PayOrder.run, args=[order, False], **options)
    await second.result()

    first_saga = f"{order}/{first.first_execution_run_id}"
    undone_by = first_saga if kind == "same" else None
    reports = [
        await get_saga_report(second),
        await second.query("rescind_report", result_type=SagaReport),
        build_report_from_ledger(await sagas.view(second)),
    ]
    assert [(report.outcome, report.steps[0].undone_by) for report in reports] == [
        ("completed", undone_by)
    ] * 3
    [listed] = await SagaSearch(sagas.ledger).describe([await sagas.saga_id(second)])
    texts = [format_step_note(reports[2].steps[0]), str(await second.query("__temporal_workflow_metadata"))]
    assert [listed.has_undone_result, *(first.first_execution_run_id in text for text in texts)] == [
        bool(undone_by)
    ] * 3
    alerts = await CHANNEL.list_alerts(
        client, Notice(saga=reports[0].saga, undone_results=(("charge_by_order#1", first_saga),))
    )
    assert [(alert.severity, "charge_by_order#1" in alert.text) for alert in alerts] == [
        (Severity.HIGH, True)
    ] * bool(undone_by)
