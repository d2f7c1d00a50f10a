"""The workflow that runs any plan as a saga."""

from __future__ import annotations

from pydantic import ValidationError
from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind.contract._errors import StepFailed
from rescind.plans._executor import PlanRun
from rescind.plans._messages import CHECK, EXECUTE, PLAN_REFUSED, PlanDone, PlanOrder, StepDone
from rescind.plans._replan import GoingOn
from rescind.saga._interceptor import catalogue_here
from rescind.saga._saga import Saga
from rescind.saga._start_activity import start_errand

_NAMED = 10
_RETURNED = 500_000
"""Larger results are omitted from the workflow result. They remain in the ledger."""


@workflow.defn(name=EXECUTE, failure_exception_types=[ValidationError])
class ExecutePlan:
    """A workflow that validates a plan and runs its steps as one saga."""

    @workflow.run
    async def run(self, order: PlanOrder) -> PlanDone:
        """Run the plan.

        Raises:
            ApplicationError: With type `PlanRefused` if the plan is invalid. No step was started.
            SagaUndone: A step failed, the plan could not continue, and all earlier steps were undone.
            UndoIncomplete: A step failed and some effects may remain. The report lists them.
        """
        catalogue = catalogue_here()
        stages = await _checked(order)
        async with Saga(
            approved=order.pre_approved,
            approval_within=order.approval_within,
            reference=order.plan.goal or None,
        ) as saga:
            executor = PlanRun(saga, order.plan, catalogue)
            replanner = GoingOn(saga, order, executor)
            while stages:
                try:
                    await executor.stages(stages)
                    break
                except StepFailed as failed:
                    stages = await replanner.after(failed)
            await saga.commit()
        return PlanDone(steps=_returnable(executor.done))


async def _checked(params: PlanOrder) -> list[list[str]]:
    """Return the plan's stages. An activity validates, so that changes to rules or tools cannot break replay."""
    validation = await start_errand(
        CHECK, params, "check", f"validate the plan ({len(params.plan.steps)} steps)"
    )
    if validation.found:
        listed = "; ".join(map(str, validation.problems[:_NAMED]))
        more = f"; and {validation.found - _NAMED} more" if validation.found > _NAMED else ""
        raise ApplicationError(
            f"the plan is invalid, so no step was started: {listed}{more}",
            *validation.problems,
            type=PLAN_REFUSED,
            non_retryable=True,
        )
    return validation.stages


def _returnable(done: dict[str, StepDone]) -> dict[str, StepDone]:
    if len(to_json(done)) <= _RETURNED:
        return done
    return {name: outcome.model_copy(update={"result": None}) for name, outcome in done.items()}
