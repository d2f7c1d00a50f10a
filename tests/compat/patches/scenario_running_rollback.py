"""A reconciliation starts while its saga's rollback is still running."""

from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.reconciliation import ensure_reconciliation
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import Handle, eventually, until_called
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS as TOY_TOOLS
from tests.rescind.toy_world import WORLDS

SCENARIOS = {"rescind-awaits-rollback": MakeThings}


async def run_scenario(address: str, dsn: str, patch: str) -> Handle:
    world = WORLDS[patch]
    pager = Pager()
    world.plan |= {"unmake a": ["held"], "unmake b": ["conflict"]}
    plugin = RescindPlugin(TOY_TOOLS, ledger=dsn, sweeping=None, alerts=[pager])
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(client, task_queue=patch, workflows=[MakeThings]):
        plan = Plan(world=patch, things=["a", "b"], fail=True)
        order = await client.start_workflow(MakeThings.run, plan, id=patch, task_queue=patch)
        await until_called(world, "unmake a")
        handle = await ensure_reconciliation(client, f"{patch}/{order.first_execution_run_id}")
        await eventually(lambda: len(pager.alerts) == 1)
        await handle.terminate()
        await order.terminate()
        world.release("unmake a")
    return handle
