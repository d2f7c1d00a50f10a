"""A saga past its pivot survives killed workers, and a worker of 0.5.0 undoes none of it."""

import asyncio
import os

import pytest

from tests.compat.released.test_rolling_upgrade import Depot, depot, server
from tests.compat.released.workers import QUEUE
from tests.rescind.sagas import eventually, until
from tests.support.forked import run

__all__ = ["depot", "server"]

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(400),
    pytest.mark.parametrize("old_release", ["0.5.0"]),
]

DECISION = {"step": "pack#2", "who": "anna", "note": "checked"}
STATUS = "select rescind.show(id) #>> '{saga,status}' from rescind.saga"


async def wait_for_status(depot: Depot, name: str, status: str) -> None:
    query = f"{STATUS} where split_part(id, '/', 2) = %s"
    await eventually(lambda: depot.query(query, name) == [status], within=120)


async def decline_last_step(depot: Depot, name: str) -> None:
    await wait_for_status(depot, name, "waits_for_approval")
    (depot.folder / f"{name}.declined").touch()
    await depot.client.get_workflow_handle(name).execute_update("approve", DECISION)
    await wait_for_status(depot, name, "needs_a_person")


async def call_again(depot: Depot, name: str) -> None:
    (depot.folder / f"{name}.declined").unlink()
    await depot.client.get_workflow_handle(name).execute_update("approve", DECISION)
    await depot.client.get_workflow_handle(name).result()
    assert depot.read_log(name)[::2] == ["pack", "charge", "pack"]


async def test_workers_are_killed_during_the_pivot_and_during_a_wait(depot: Depot) -> None:
    (held := depot.folder / "killed.held").touch()
    async with depot.worker("new", INSTALL="1"):
        await depot.client.start_workflow("Deliver", {"pivot": "charge"}, id="killed", task_queue=QUEUE)
        await eventually(lambda: bool(held.read_text()))
    held.unlink()
    async with depot.worker("new"):
        await decline_last_step(depot, "killed")
    async with depot.worker("new"):
        await call_again(depot, "killed")
    await depot.assert_consistent()


async def test_failed_step_waits_for_an_operator_whichever_release_gets_its_activities(depot: Depot) -> None:
    async def deliver(name: str) -> None:
        await depot.client.start_workflow("Deliver", {"pivot": "charge"}, id=name, task_queue=QUEUE)
        await decline_last_step(depot, name)
        await call_again(depot, name)

    async with depot.worker("new", INSTALL="1"), depot.worker("old", NO_WORKFLOWS="1"):
        await asyncio.gather(*(deliver(f"shared-{number}") for number in range(4)))
    await depot.assert_consistent()


async def test_old_sweeper_undoes_nothing_past_a_pivot(depot: Depot) -> None:
    async def has_stalled() -> bool:
        await depot.sweep()
        return depot.query(STATUS) == ["stalled"]

    async with depot.worker("new", INSTALL="1"):
        await depot.start("terminate", pivot="charge")
    await depot.end("terminate")
    async with depot.worker("old"):
        await depot.sweep()
        async for undo in depot.client.list_workflows("WorkflowType = 'rescind.UndoSaga'"):
            await asyncio.gather(depot.client.get_workflow_handle(undo.id).result(), return_exceptions=True)
    assert depot.query("select state from rescind.saga") == ["open"]
    async with depot.worker("new"):
        await until(has_stalled)
        assert depot.read_log("terminate")[::2] == ["pack", "charge"]
        undone = await asyncio.to_thread(
            run, ["-m", "rescind", "undo", "terminate", "--yes"], os.environ | depot.environment
        )
        assert (undone.code, depot.read_log("terminate")[4::2]) == (0, ["refund", "unpack"])
