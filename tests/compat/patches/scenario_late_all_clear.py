"""A channel is still down when its all-clear's reconciliation ends, and gets it from another workflow."""

from datetime import timedelta

from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.reconciliation import Pace, reconciliation_id
from tests.rescind.alerts.pager import Pager
from tests.rescind.recovery.bank import TOOLS as BANK_TOOLS
from tests.rescind.recovery.bank import Script, ScriptedOrder
from tests.rescind.sagas import Handle, eventually

SCENARIOS = {"rescind-retries-all-clear": ScriptedOrder}


async def run_scenario(address: str, dsn: str, patch: str) -> Handle:
    pager, pace = Pager(), Pace(alert_for=timedelta(seconds=10))
    plugin = RescindPlugin(BANK_TOOLS.values(), ledger=dsn, sweeping=None, alerts=[pager], pace=pace)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(client, task_queue=patch, workflows=[ScriptedOrder]):
        await client.start_workflow(
            ScriptedOrder.run, Script(steps=["wire", "fail"]), id=patch, task_queue=patch
        )
        await eventually(lambda: pager.alerts)
        [alert], pager.outages = pager.alerts, 10_000
        handle = client.get_workflow_handle(reconciliation_id(alert.saga))
        await handle.execute_update("waive", {"step": alert.effects[0].step, "who": "anna", "note": "kept"})
        await handle.result()
        pager.outages = 0
        await eventually(lambda: pager.alerts[-1].is_all_clear)
    return handle
