from temporalio import workflow
from temporalio.client import Client, WithStartWorkflowOperation
from temporalio.common import WorkflowIDConflictPolicy

from rescind import Saga, StepFailed

with workflow.unsafe.imports_passed_through():
    from prices import SET_PRICE, SetPrice


@workflow.defn
class Reprice:
    answer: str | None = None

    @workflow.run
    async def run(self, prices: list[SetPrice]) -> None:
        async with Saga() as saga:
            try:
                for price in prices:
                    await saga.step(SET_PRICE, price)
            except StepFailed as error:
                self.answer = error.message
                raise  # the rollback starts as the Update returns
            await saga.commit(final=True)
        self.answer = "done"
        await workflow.wait_condition(workflow.all_handlers_finished)

    @workflow.update
    async def wait_for_answer(self) -> str | None:
        await workflow.wait_condition(lambda: self.answer is not None)
        return self.answer


async def reprice(client: Client, name: str, prices: list[SetPrice]) -> str | None:
    join = WorkflowIDConflictPolicy.USE_EXISTING
    start = WithStartWorkflowOperation(
        Reprice.run, prices, id=name, task_queue="prices", id_conflict_policy=join
    )
    return await client.execute_update_with_start_workflow(
        Reprice.wait_for_answer, start_workflow_operation=start
    )
