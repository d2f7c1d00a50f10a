"""The workflow that runs any plan as a saga."""

from pydantic import ValidationError
from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind._core.contract._errors import StepFailed
from rescind._core.saga._interceptor import get_worker_catalogue
from rescind._core.saga._saga import Saga
from rescind._core.saga._scheduling import start_internal_activity
from rescind.plans import _payloads
from rescind.plans._executor import PlanExecutor
from rescind.plans._plan import Plan
from rescind.plans._replan import Replanner

_MAX_PROBLEMS_IN_MESSAGE = 10
_MAX_RETURNED_BYTES = 500_000
"""Larger results are omitted from the workflow result. They remain in the ledger."""


@workflow.defn(name=_payloads.EXECUTE_PLAN_WORKFLOW, failure_exception_types=[ValidationError])
class ExecutePlan:
    """A workflow that validates a plan and runs its steps as one saga."""

    @workflow.run
    async def run(self, order: _payloads.ExecutePlanInput) -> _payloads.PlanDone:
        """Run the plan.

        Raises:
            ApplicationError: With type `PlanRefused` if the plan is invalid. No step was started.
            SagaUndone: A step failed, the plan could not continue, and all earlier steps were undone.
            UndoIncomplete: A step failed and some effects may remain. The report lists them.
        """
        catalogue = get_worker_catalogue()
        plan, stages = await _validate_plan(order)
        async with Saga(
            approved=order.pre_approved,
            approval_within=order.approval_within,
            reference=order.plan.goal or None,
            parallel_undo=order.parallel_undo,
        ) as saga:
            executor = PlanExecutor(saga, plan, catalogue)
            replanner = Replanner(saga, order, executor)
            while stages:
                try:
                    await executor.run_stages(stages)
                    break
                except StepFailed as failed:
                    stages = await replanner.replan_after(failed)
            await saga.commit()
        return _payloads.PlanDone(steps=_drop_oversized_results(executor.done))


async def _validate_plan(params: _payloads.ExecutePlanInput) -> tuple[Plan, list[list[str]]]:
    """Return the plan and its stages. An activity validates, so that changes to rules or tools cannot break replay."""
    summary = f"validate the plan ({len(params.plan.steps)} steps)"
    validation = await start_internal_activity(_payloads.VALIDATE_PLAN, params, "check", summary)
    if validation.found:
        listed = "; ".join(map(str, validation.problems[:_MAX_PROBLEMS_IN_MESSAGE]))
        omitted = validation.found - _MAX_PROBLEMS_IN_MESSAGE
        more = f"; and {omitted} more" if omitted > 0 else ""
        message = f"the plan is invalid, so no step was started: {listed}{more}"
        raise ApplicationError(message, *validation.problems, type=_payloads.PLAN_REFUSED, non_retryable=True)
    respelled = {step.id: step for step in validation.respelled}
    steps = [respelled.get(step.id, step) for step in params.plan.steps]
    return params.plan.model_copy(update={"steps": steps}), validation.stages


def _drop_oversized_results(done: dict[str, _payloads.StepDone]) -> dict[str, _payloads.StepDone]:
    if len(to_json(done)) <= _MAX_RETURNED_BYTES:
        return done
    return {name: outcome.model_copy(update={"result": None}) for name, outcome in done.items()}
