"""A worker without activities no longer polls its task queue, but still runs what 0.2.0 scheduled there."""

import pytest
from temporalio.client import Client

from tests.compat.discovery import ROOT
from tests.compat.released.compare import FOLDER
from tests.compat.released.test_pending_work import request_undo
from tests.compat.released.workers import (
    QUEUE,
    create_environment,
    run_worker,
    start_saga,
    wait_for_approval_request,
)
from tests.rescind.ledger.conftest import server
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import until

__all__ = ["server"]


@pytest.mark.release
async def test_step_and_undo_pending_at_upgrade_complete_on_new_worker(server, stack_environment, tmp_path):
    address = stack_environment["TEMPORAL_ADDRESS"]
    client = await Client.connect(address, namespace=await new_namespace(address, "upgrade"))
    environment = create_environment(server, "workflow_only", address, client.namespace)

    async def are_pending():
        runs = [(await handle.describe()).raw_description for handle in (saga, undo)]
        return (
            sum(
                item.HasField("next_attempt_schedule_time") for run in runs for item in run.pending_activities
            )
            == 2
        )

    async with run_worker("workflow_only.py", QUEUE, environment, FOLDER / "rescind-0.2.0.zip", tmp_path):
        committed = await start_saga(client, "committed", "old")
        await committed.result()
        (tmp_path / "paused").touch()
        saga, undo = await start_saga(client, "pending", "a", "b"), await request_undo(client, committed)
        await until(are_pending)
    (tmp_path / "paused").unlink()

    async with run_worker("workflow_only.py", QUEUE, environment, ROOT, tmp_path):
        await saga.result()
        await undo.execute_update("approve", {"who": "ben", "digest": await wait_for_approval_request(undo)})
        await undo.result()
    assert {path.name for path in tmp_path.iterdir()} == {"a", "b", "old.removed"}
