"""A mail of which the request specifies that the effect is kept, and then a later step fails."""

import pytest

from rescind import Outcome, RecordState
from rescind._core.reconciliation._payloads import ReconciliationStatus
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan
from rescind.reconciliation import reconciliation_id
from tests.rescind.sagas import until
from tests.rescind.tools.fake_providers import new_address
from tests.workflows.business import Business, report_of

pytestmark = pytest.mark.release


async def test_mail_left_on_undo_escalates_as_critical_after_failure(business: Business) -> None:
    """Nobody is asked before it is sent; the saga is not clean, and its reconciliation is as grave as any can be."""
    to = new_address()
    mail = {"to": to, "subject": "Booked", "text": "It is booked.", "on_undo": "leave"}
    status = {"order": "there-is-none", "status": "confirmed"}
    steps = [
        {"id": "mail", "tool": "email.send", "arguments": mail},
        {"id": "status", "tool": "crm.set_status", "arguments": status, "needs": ["mail"]},
    ]
    order = ExecutePlanInput(plan=Plan.model_validate({"steps": steps}))
    running = await business.start(ExecutePlan.run, order)
    report = report_of(await business.failed(running))
    assert report.outcome is Outcome.INCOMPLETE
    ((name, state, why),) = [(step.step, step.state, step.error) for step in report.left]
    assert (name, state) == ("mail#1", RecordState.STUCK)
    assert "the request specifies that the effect is kept" in str(why)
    assert len(await business.sandbox.mails(to)) == 1

    saga = f"{running.id}/{running.first_execution_run_id}"
    room = business.client.get_workflow_handle(reconciliation_id(saga))

    async def severity() -> object:
        return (await room.describe()).search_attributes.get("RescindSeverity")

    await until(severity)
    assert await severity() == ["critical"]
    case = await room.query("rescind_open", result_type=ReconciliationStatus)
    ((step),) = case.steps
    assert (step.is_irreversible, step.is_retried_automatically, "retry" in step.allowed_actions) == (
        True,
        False,
        False,
    )
    await room.terminate("looked at")
