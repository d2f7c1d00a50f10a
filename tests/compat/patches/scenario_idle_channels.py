"""One channel gets a reminder while another is still retrying the first alert."""

from datetime import timedelta

from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.reconciliation import Pace, reconciliation_id
from tests.rescind.alerts.pager import Pager, SlowChannel
from tests.rescind.recovery.bank import TOOLS as BANK_TOOLS
from tests.rescind.recovery.bank import Script, ScriptedOrder
from tests.rescind.sagas import Handle, eventually

SCENARIOS = {"rescind-alerts-idle-channels": ScriptedOrder}


async def run_scenario(address: str, dsn: str, patch: str) -> Handle:
    channels, pace = [SlowChannel(), pager := Pager()], Pace(alerts=(timedelta(seconds=3),))
    plugin = RescindPlugin(BANK_TOOLS.values(), ledger=dsn, sweeping=None, alerts=channels, pace=pace)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(client, task_queue=patch, workflows=[ScriptedOrder]):
        await client.start_workflow(
            ScriptedOrder.run, Script(steps=["wire", "fail"]), id=patch, task_queue=patch
        )
        await eventually(lambda: len(pager.alerts) == 2)
        await (handle := client.get_workflow_handle(reconciliation_id(pager.alerts[0].saga))).terminate()
    return handle
