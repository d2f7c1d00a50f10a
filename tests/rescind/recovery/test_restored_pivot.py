"""A backup from before the announcement of a pivot is restored, and nothing is undone."""

import pytest
from temporalio.worker import Worker

from rescind.ledger import Ledger
from tests.rescind.recovery.conftest import trigger_sweep
from tests.rescind.recovery.test_restored import Site, site
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    WAIT,
    WORKER,
    firm_step,
    get_outcome,
    resume,
    saga,
    start,
    step,
)
from tests.rescind.sagas import Sagas, until
from tests.rescind.toy_world import World

__all__ = ["site"]

pytestmark = pytest.mark.release

ENDINGS = {"commit": [COMMIT], "fail": [FAIL], "declined": [firm_step("bill"), COMMIT], "terminate": []}


@pytest.mark.one_case
@pytest.mark.parametrize("is_resynced", [True, False])
@pytest.mark.parametrize("ending", ENDINGS)
async def test_saga_goes_forward_or_alerts(site: Site, world: World, ending: str, is_resynced: bool) -> None:
    """Without a sweep since the backup, nothing notices the restore."""
    world.plan["make bill"] = ["refuse"]
    script = [firm_step("hold"), ["log", "held"], WAIT, step("ship", tool="MAKE_BLIND"), ["log", "shipped"]]
    order = saga(*script, ["wait", "end"], *ENDINGS[ending], pivot="MAKE_BLIND")
    sagas = Sagas(site.client, Ledger(site.dsn, connections=1), "orders")
    async with Worker(site.client, task_queue="orders", max_cached_workflows=0, **WORKER):
        handle = await start(sagas, world, order)
        await sagas.until(handle, "activity_task_completed", 2)
    site.back_up()
    async with Worker(site.client, task_queue="orders", max_cached_workflows=0, **WORKER):
        await resume(handle)
        await sagas.until(handle, "activity_task_completed", 5)
    if is_resynced:
        await site.sweep()
    site.restore()
    if is_resynced:
        await site.resync()

    async with Worker(site.client, task_queue="orders", max_cached_workflows=0, **WORKER), sagas.ledger:
        if ending == "terminate":
            await handle.terminate()
        else:
            await handle.signal("signal", [["set", "end"]])
        if ending == "commit" and is_resynced:
            assert await get_outcome(handle) == []
        else:

            async def was_alerted() -> bool:
                if ending == "terminate":
                    await trigger_sweep(site.client)
                return site.pager.was_alerted(handle)

            await until(was_alerted)
            assert (await sagas.view(handle)).pivot == "ship#1"
        assert (await sagas.ledger.verify()).differences == []
    assert (dict(world.makes), list(world.things)) == ({"hold": 1, "ship": 1}, ["hold", "ship"])
