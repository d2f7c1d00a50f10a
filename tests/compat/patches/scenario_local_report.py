"""A workflow without handlers whose saga is undone, on a worker with a workflow cache."""

from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Saga
    from tests.rescind.toy_world import MAKE_THING, MakeThing


@workflow.defn
class ReportLocally:
    """Fails, because it does not commit."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga() as saga:
            await saga.step(MAKE_THING, MakeThing(world=patch, name="a"))


SCENARIOS = {"rescind-local-report": ReportLocally}
TOOLS = [MAKE_THING]
