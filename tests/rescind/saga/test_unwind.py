"""An unwind of several pages, and one of concurrent steps. The recovery tests have the long and the random cases."""

import pytest

from rescind.recovery import undo_id
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import FAIL, WORKER, get_outcome, saga, start, step
from tests.rescind.sagas import get_undone_things, until_called
from tests.rescind.toy_world import MAKE_THING
from tests.support.app import define_client

client = define_client([MAKE_THING], undo_page=3)
task_queue = define_task_queue(**WORKER)


@pytest.mark.parametrize(
    ("undo", "outcome", "left"), [("ok", "undone", []), ("conflict", "incomplete", ["c"])]
)
async def test_paged_unwind_reports_the_steps_of_every_page(sagas, world, undo, outcome, left):
    world.plan["unmake c"] = [undo]
    report = await sagas.report(await start(sagas, world, saga(*map(step, "abcd"), FAIL)))
    assert (get_undone_things(world), [*world.things]) == ([*"dcba"], left)
    assert (report.outcome, report.tally.steps, report.tally.standing) == (outcome, 4, len(left))
    assert (await sagas.client.get_workflow_handle(undo_id(report.saga)).describe()).close_time


async def test_parallel_unwind_waits_only_for_dependent_steps(sagas, world):
    world.plan["unmake c"] = ["held"]
    calls = [["call", "a"], ["gather", ["call", "b"], ["call", "c"]]]
    handle = await start(sagas, world, saga(*calls, FAIL, parallel_undo=True))
    await until_called(world, "unmake b", "unmake c")
    await sagas.until(handle, "activity_task_completed", 5)
    assert (await handle.query("rescind_report"))["steps"][0]["state"] == "applied"
    world.release("unmake c")
    assert (await get_outcome(handle), world.things) == ("Scripted", {})
