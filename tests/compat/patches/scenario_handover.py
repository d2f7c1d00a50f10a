"""A repair hands over a step that a reconciliation has already reported."""

from datetime import timedelta

from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core.protocol._system_workflows import REFRESH_SIGNAL
from rescind.ledger import Ledger
from rescind.reconciliation import reconciliation_id
from tests.rescind.alerts.pager import Pager
from tests.rescind.recovery.bank import TOOLS as BANK_TOOLS
from tests.rescind.recovery.bank import Script, ScriptedOrder
from tests.rescind.sagas import Handle, eventually

SCENARIOS = {"rescind-alerts-after-handover": ScriptedOrder}


async def run_scenario(address: str, dsn: str, patch: str) -> Handle:
    plugin = RescindPlugin(BANK_TOOLS.values(), ledger=dsn, sweeping=None, alerts=[pager := Pager()])
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(client, task_queue=patch, workflows=[ScriptedOrder]), Ledger(dsn) as ledger:
        await client.start_workflow(
            ScriptedOrder.run, Script(steps=["wire", "fail"]), id=patch, task_queue=patch
        )
        await eventually(lambda: len(pager.alerts) == 1)
        [saga] = await ledger.sagas_of(patch)
        namespace_id, _, name = saga.id.partition("/")
        await ledger.force_repair(namespace_id, timedelta(0), "anna")
        await ledger._call_for_value(
            str, "hand_over", saga.id, f"{name}/wire#1", [1], [], "no history", "end"
        )
        await ledger.finish_repair(namespace_id, (await ledger.watch_timeline(namespace_id)).timeline, "anna")
        await (handle := client.get_workflow_handle(reconciliation_id(name))).signal(REFRESH_SIGNAL)
        await eventually(lambda: any("may already be undone" in alert.text for alert in pager.alerts))
        await handle.terminate()
    return handle
