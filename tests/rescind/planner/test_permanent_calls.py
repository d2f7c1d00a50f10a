"""A request that matches `stands_if` is irreversible and unapproved if a model chose it."""

import pytest
from temporalio import workflow

from rescind import Risk, Saga
from rescind.agents import AgentCalls, AgentOutcome, Limits
from rescind.mcp._workflows import ChangeInput, ChangeWorkflow
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan
from tests.rescind.approvals.conftest import People
from tests.rescind.namespaces import define_task_queue
from tests.rescind.toy_world import MAKE_THING, MakeThing
from tests.support.app import define_client

TOOL = MAKE_THING.model_copy(update={"stands_if": ("padding", "leave"), "risk": Risk.CRITICAL})


@workflow.defn(sandboxed=False)
class RunOneResponse:
    """Runs a model's calls, and then a step of its own if it has one."""

    @workflow.run
    async def run(self, params: dict) -> None:
        async with Saga(approved=params.get("approved", [])) as saga:
            model = AgentCalls(saga, [TOOL], limits=Limits(defer=params.get("defer", [])))
            await model.call_all(("toy-make_thing", each) for each in params["calls"])
            if "own" in params:
                await saga.step(TOOL, MakeThing(**params["own"]))
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit()


client = define_client([TOOL], scope="module")
task_queue = define_task_queue(workflows=[RunOneResponse, ExecutePlan, ChangeWorkflow])


def make(world, name, padding="leave"):
    return {"world": world.name, "name": name, "padding": padding}


def plan(world, *approved, **more):
    step = {"id": "make_thing", "tool": TOOL.name, "arguments": make(world, "a"), **more}
    return ExecutePlan.run, ExecutePlanInput(plan=Plan(steps=[step]), pre_approved=[*approved])


@pytest.mark.parametrize("source", ["call", "deferred", "plan", "mcp"])
async def test_models_permanent_request_waits_for_all_approvers(sagas, world, source):
    params = {"calls": [make(world, "a")], "defer": [TOOL.name] * (source == "deferred")}
    runs = {
        "plan": plan(world, by_model=True),
        "mcp": (ChangeWorkflow.run, ChangeInput(tool=TOOL.name, request=make(world, "a"))),
    }
    people = People(await sagas.start(*runs.get(source, (RunOneResponse.run, params))))
    await people.asked("make_thing#1")
    for who in ("anna", "ben"):
        assert world.things == {}
        await people.say("approve", step="make_thing#1", who=who)
    await people.handle.result()
    assert list(world.things) == ["a"]


@pytest.mark.parametrize("source", ["workflow", "file", "pre-approved"])
async def test_other_permanent_requests_wait_for_nobody(sagas, world, source):
    runs = {
        "workflow": (RunOneResponse.run, {"calls": [make(world, "b", "")], "own": make(world, "a")}),
        "file": plan(world),
        "pre-approved": plan(world, TOOL.name, by_model=True),
    }
    await (await sagas.start(*runs[source])).result()
    assert "a" in world.things


async def test_pre_approved_permanent_call_does_not_follow_a_failure_of_its_response(sagas, world):
    world.plan["make room"] = ["refuse"]
    calls = [make(world, "a"), make(world, "b"), make(world, "room", ""), make(world, "confirmation")]
    await (await sagas.start(RunOneResponse.run, {"calls": calls, "approved": [TOOL.name]})).result()
    assert list(world.things) == ["a", "b"]
