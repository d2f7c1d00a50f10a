"""A tool that calls `require_approval` waits for an approval of each reason, even if it is pre-approved."""

import pytest
from temporalio import activity, workflow

from rescind import Call, Risk, Saga, Tool, require_approval
from tests.rescind.approvals.conftest import People, lines
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import WORLDS, MakeThing, Thing, World
from tests.support.app import define_client, define_worker

pytestmark = pytest.mark.ci


@activity.defn
async def purge_things(call: Call[MakeThing]) -> Thing:
    things = WORLDS[call.request.world].things
    require_approval(f"{', '.join(things)} would be lost")
    things.clear()
    return Thing(name="all")


PURGE = Tool(name="toy.purge_things", description="Delete everything.", forward=purge_things, risk=Risk.HIGH)


@workflow.defn(sandboxed=False)
class Purge:
    """Runs the pre-approved tool."""

    @workflow.run
    async def run(self, request: MakeThing) -> None:
        async with Saga(approved=[PURGE.name]) as saga:
            await saga.step(PURGE, request, name="purge")
            await saga.commit()


client = define_client([PURGE])
worker = define_worker(workflows=[Purge], autouse=True)


async def test_new_reason_needs_a_new_approval(sagas: Sagas, world: World) -> None:
    world.things["a"] = "somebody"
    handle = await sagas.start(Purge.run, MakeThing(world=world.name, name="all"))
    people = People(handle)
    first = await people.asked("purge#1")
    world.things["b"] = "somebody"
    await people.say("approve", digest=first.digest, who="anna")
    second = await people.asked("purge#1")
    assert (second.digest != first.digest, list(world.things)) == (True, ["a", "b"])
    await people.say("approve", digest=second.digest, who="anna")
    await handle.result()
    assert (world.things, await lines(sagas, handle)) == ({}, ["ask", "approve"] * 2)
