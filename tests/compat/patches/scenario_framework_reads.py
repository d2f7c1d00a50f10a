"""A saga that allows only undoable calls makes a model request as Strands does."""

from dataclasses import dataclass
from datetime import timedelta

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Saga


@dataclass
class ModelInput:
    """Stands in for the input of Temporal's Strands plugin, which needs an environment of its own."""


ModelInput.__module__ = "temporalio.strands_agents._model_activity"


@activity.defn
async def invoke_model(request: dict) -> None:
    pass


@workflow.defn
class AskModel:
    """Is rejected without the patch."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga(undoable_only=True) as saga:
            await workflow.execute_activity(
                invoke_model, ModelInput(), start_to_close_timeout=timedelta(minutes=1)
            )
            await saga.commit()


ACTIVITIES = [invoke_model]
SCENARIOS = {"rescind-framework-reads": AskModel}
