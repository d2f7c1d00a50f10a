"""Record a history for each patch that has none: `python -m tests.compat.patches.record [PATCH ...]`."""

import asyncio
import gzip
import json
import sys
from contextlib import suppress
from types import ModuleType

from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.ledger import install
from rescind.recovery import UndoSagaInput, start_undo
from rescind.testing import own_temporal
from tests.compat.discovery import find_product_patch_ids
from tests.compat.histories import strip_local_paths
from tests.compat.patches import FOLDER, find_scenario_module
from tests.compat.patches.scenarios import TOOLS, ReachPatch
from tests.compat.released.workers import Handle, wait_for_approval_request
from tests.rescind.ledger.postgres import Server
from workflows.fulfil_order import FulfilOrder

_INVALID_ORDER = {
    "order": "1",
    "customer": "cus_1",
    "email": "anna@example.com",
    "amount": 1,
    "currency": "xyz",
    "description": "tea",
}
_FIRST_TASK_ONLY = "rescind-runs-so-many-at-a-time"
"""Its 501 steps are never executed, which keeps the replay short."""


async def _run_scenario(client: Client, patch: str) -> Handle:
    call = (
        ("FulfilOrder", _INVALID_ORDER) if patch == "input-as-on-the-command-line" else ("ReachPatch", patch)
    )
    handle = await client.start_workflow(*call, id=patch, task_queue=patch)
    if patch in ("rescind-asks-before-a-loss", "rescind-lists-state"):
        await wait_for_approval_request(handle)
        await handle.execute_update("approve", {"step": "first#1", "who": "anna"})
    elif patch == "rescind-lets-stand":
        await handle.result()
        saga = f"{handle.id}/{handle.first_execution_run_id}"
        params = UndoSagaInput(
            saga=saga, who="anna", why="returned", committed=True, let_stand=("first#1",), task_queue=patch
        )
        handle = await start_undo(client, params, join=True)
    elif patch == _FIRST_TASK_ONLY:
        await handle.query("rescind_report")
        await handle.terminate()
    with suppress(WorkflowFailureError):
        await handle.result()
    return handle


async def _run_module_scenario(module: ModuleType, address: str, dsn: str, patch: str) -> Handle:
    if hasattr(module, "run_scenario"):
        return await module.run_scenario(address, dsn, patch)
    tools = {tool.name: tool for tool in [*TOOLS, *getattr(module, "TOOLS", ())]}
    plugin = RescindPlugin(list(tools.values()), ledger=dsn, sweeping=None, quick_steps="quick" in patch)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    scenario, activities = module.SCENARIOS[patch], getattr(module, "ACTIVITIES", ())
    async with Worker(client, task_queue=patch, workflows=[scenario], activities=activities):
        handle = await client.start_workflow(scenario.run, patch, id=patch, task_queue=patch)
        with suppress(WorkflowFailureError):
            await handle.result()
    return handle


async def _run_on_worker(address: str, dsn: str, patch: str) -> Handle:
    if module := find_scenario_module(patch):
        return await _run_module_scenario(module, address, dsn, patch)
    plugin = RescindPlugin(TOOLS, ledger=dsn, sweeping=None, quick_steps=patch == "rescind-quick-steps")
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(
        client,
        task_queue=patch,
        workflows=[ReachPatch, FulfilOrder],
        no_remote_activities=patch == _FIRST_TASK_ONLY,
    ):
        return await _run_scenario(client, patch)


async def _record_history(address: str, dsn: str, patch: str) -> bytes:
    history = await (await _run_on_worker(address, dsn, patch)).fetch_history()
    return strip_local_paths(json.dumps(history.to_json_dict(), sort_keys=True)).encode()


def record_missing_histories(patches: list[str]) -> None:
    """Run the scenario of each patch without a history on temporary servers."""
    with Server() as server, own_temporal() as address:
        install(server.create_database("ledger"), workers=["worker"])
        for patch in patches or sorted(find_product_patch_ids()):
            if not (path := FOLDER / f"{patch}.json.gz").exists():
                history = asyncio.run(_record_history(address, server.dsn("ledger", "worker"), patch))
                path.write_bytes(gzip.compress(history, mtime=0))


if __name__ == "__main__":
    record_missing_histories(sys.argv[1:])
