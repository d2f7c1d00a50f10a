"""A tool's activity that a workflow calls as a plain one, without a saga."""

from datetime import timedelta

import pytest
from temporalio import workflow
from temporalio.exceptions import ActivityError

from rescind import Call
from rescind._core.contract._errors import get_cause_message
from tests.rescind.conftest import NewWorker
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy

pytestmark = pytest.mark.ci


@workflow.defn
class CallPlainly:
    """Call a tool's activities by execute_activity; answer with what comes of each."""

    @workflow.run
    async def run(self, world: str) -> list[str]:
        """Call them."""
        call = Call[toy.MakeThing](request=toy.MakeThing(world=world, name="a"), key="k", undo_key="u")
        said: list[str] = []
        for each in (toy.make_thing, toy.count_things, toy.find_thing):
            try:
                await workflow.execute_activity(each, call, start_to_close_timeout=timedelta(seconds=60))
            except ActivityError as error:
                said.append(get_cause_message(error))
        return said


async def test_tool_called_as_plain_activity_fails_without_running(
    sagas: Sagas, world: World, new_worker: NewWorker
) -> None:
    """It fails at once with the way to call it, and nothing is done."""
    async with new_worker(workflows=[CallPlainly]):
        handle = await sagas.client.start_workflow(
            CallPlainly.run, world.name, id=f"plainly-{world.name}", task_queue=sagas.task_queue
        )
        said = await handle.result()
    assert [each.partition(" belongs to a tool and was not run")[0] for each in said] == [
        "make_thing",
        "count_things",
        "find_thing",
    ]
    assert all("saga.step" in each for each in said)
    assert world.log == []
