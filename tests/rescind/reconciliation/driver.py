"""Sagas that need a person, and what people say to their reconciliations."""

from dataclasses import dataclass
from typing import Any

import pytest
from temporalio.client import WithStartWorkflowOperation, WorkflowUpdateFailedError
from temporalio.common import WorkflowIDConflictPolicy

from rescind import SagaReport
from rescind._core.contract._errors import get_cause_message
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.protocol._system_workflows import (
    RECONCILE_WORKFLOW,
    ReconcileInput,
    choose_operations_queue,
)
from rescind._core.reconciliation._payloads import ReconciliationStatus
from rescind.reconciliation import Alert, Answer, Reconciled, reconciliation_id
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import Handle, Sagas, eventually, until
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import Behaviour, World

A, B = "make_thing#1", "make_thing#2"


@dataclass
class ReconciliationDriver(Sagas):
    """What a test needs to bring sagas before people."""

    pager: Pager

    async def run_until_unresolved(self, plan: Plan, **options: Any) -> Handle:
        """Run a saga whose undo is incomplete."""
        handle = await self.start(MakeThings.run, plan, **options)
        assert (await self.failure(handle)).type == "UndoIncomplete"
        return handle

    async def leave_unresolved(self, world: World, **undos: list[Behaviour]) -> Handle:
        """Make the things `a` and `b` and fail. The arguments script their compensations."""
        world.plan |= {f"unmake {name}": behaviours for name, behaviours in undos.items()}
        return await self.run_until_unresolved(Plan(world=world.name, things=["a", "b"], fail=True))

    def saga(self, handle: Handle) -> str:
        """Workflow id and first run id."""
        return f"{handle.id}/{handle.first_execution_run_id}"

    def reconciliation(self, handle: Handle) -> Handle:
        """The saga's reconciliation."""
        return self.client.get_workflow_handle(reconciliation_id(self.saga(handle)), result_type=Reconciled)

    async def send_action(self, handle: Handle, verb: str, step: str, **more: Any) -> Answer:
        """Send a decision as anna, and start the reconciliation if it is not running."""
        start = WithStartWorkflowOperation(
            RECONCILE_WORKFLOW,
            ReconcileInput(saga=self.saga(handle), task_queue=self.task_queue),
            id=reconciliation_id(self.saga(handle)),
            task_queue=choose_operations_queue(0),
            id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
        )
        answer: Answer = await self.client.execute_update_with_start_workflow(
            verb, {"step": step, "who": "anna"} | more, start_workflow_operation=start, result_type=Answer
        )
        return answer

    async def details(self, handle: Handle) -> str:
        """The current details of the reconciliation, as the Web UI asks for them."""
        told = await self.reconciliation(handle).query("__temporal_workflow_metadata")
        return str(told.current_details)

    async def get_rejection(self, handle: Handle, verb: str, word: object) -> str:
        """Say what is refused; answer with why."""
        with pytest.raises(WorkflowUpdateFailedError) as failed:
            await self.reconciliation(handle).execute_update(verb, word)
        return get_cause_message(failed.value.cause)

    async def wait_until_closed(self, handle: Handle) -> Reconciled:
        """Wait for the reconciliation to end."""
        reconciled: Reconciled = await self.reconciliation(handle).result()
        return reconciled

    async def list_unresolved_steps(self, handle: Handle) -> list[str]:
        """The steps that are open."""
        case = await self.reconciliation(handle).query("rescind_open", result_type=ReconciliationStatus)
        return [step.step for step in case.steps] if case else []

    async def read_ledger_report(self, handle: Handle) -> SagaReport:
        """What the command `show` has of the saga."""
        return build_report_from_ledger(await self.view(handle))

    async def alerts(self, handle: Handle, number: int) -> list[Alert]:
        """Wait for so many alerts."""

        def select() -> list[Alert]:
            return [alert for alert in self.pager.alerts if alert.saga == self.saga(handle)]

        await eventually(lambda: len(select()) >= number)
        return select()

    async def journal(self, handle: Handle, event: str) -> list[dict[str, Any]]:
        """The bodies of the journal's lines about one event."""
        lines = (await self.view(handle)).journal
        return [line.body for line in lines if line.event == event and isinstance(line.body, dict)]


async def until_awaiting_decision(handle: Handle, step: str) -> None:
    """Wait until the run does nothing but wait for a lookup or an operator to decide about a step."""

    async def is_waiting() -> bool:
        pending = (await handle.describe()).raw_description.pending_activities
        return [each.activity_id for each in pending] == [f"{step}/decision"]

    await until(is_waiting)
