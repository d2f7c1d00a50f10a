"""Plans over the toy world, run on the real server."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Annotated, Any

import pytest
from pydantic import Field
from temporalio import activity
from temporalio.client import WorkflowHandle
from temporalio.worker import Worker

from rescind import Call, Request, SagaReport, Tool
from rescind.evidence import Refused
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan, PlanDone
from rescind.saga import QUERY
from tests.rescind.conftest import NewWorker
from tests.rescind.plans.sample_tools import TOOLS as YARD
from tests.rescind.sagas import Handle, Sagas, eventually, until
from tests.rescind.toy_world import TOOLS, WORLDS, Thing, World
from tests.support.app import define_client

pytestmark = pytest.mark.ci

TOLD = "toy.tell_world"


class FindNamed(Request):
    """Find a thing by a short name."""

    world: str
    name: Annotated[str, Field(max_length=8)]


@activity.defn
async def find_named(call: Call[FindNamed]) -> Thing:
    """Only look."""
    world = WORLDS[call.request.world]
    if world.next(f"look {call.request.name}") == "refuse":
        raise Refused("nobody may look")
    return Thing(name=call.request.name, changed=False)


FIND_NAMED = Tool(
    name="toy.find_named", description="Find a thing by a short name.", forward=find_named, read_only=True
)


client = define_client([*TOOLS, FIND_NAMED, *YARD], scope="session")
"""A client of the dev server with the plugin, the toy tools, one that is choosy about names, and the yard."""


@dataclass
class Plans:
    """Starts plans in one world, and looks at how they ended."""

    sagas: Sagas
    world: World

    def make(self, name: str, *needs: str, **more: Any) -> dict[str, Any]:
        """A step that makes a thing of its own name."""
        return {
            "id": name,
            "tool": "toy.make_thing",
            "arguments": {"world": self.world.name, "name": name},
            "needs": list(needs),
        } | more

    def named(self, name: str, thing: Any, *needs: str, **more: Any) -> dict[str, Any]:
        """A step that makes a thing of another name."""
        return self.make(name, *needs, arguments={"world": self.world.name, "name": thing}, **more)

    async def start(self, *steps: dict[str, Any], **more: Any) -> WorkflowHandle[Any, PlanDone]:
        """Start a plan; telling the world is approved."""
        plan = Plan.model_validate({"steps": list(steps), **more})
        return await self.begin(ExecutePlanInput(plan=plan, pre_approved=[TOLD]))

    async def begin(self, order: ExecutePlanInput) -> WorkflowHandle[Any, PlanDone]:
        """Start a plan as it is."""
        return await self.sagas.client.start_workflow(
            ExecutePlan.run, order, id=f"plan-{uuid.uuid4()}", task_queue=self.sagas.task_queue
        )

    async def done(self, *steps: dict[str, Any], **more: Any) -> PlanDone:
        """Run a plan to its success."""
        return await (await self.start(*steps, **more)).result()

    async def report(self, *steps: dict[str, Any], **more: Any) -> SagaReport:
        """Run a plan that fails, and answer with its report."""
        return await self.sagas.report(await self.start(*steps, **more))

    async def query(self, handle: Handle) -> SagaReport:
        """Return the report of a running plan."""
        return SagaReport.model_validate(await handle.query(QUERY))

    async def fail_beside_held_step(self, start: Callable[..., Awaitable[Handle]]) -> Handle:
        """Start a plan whose step `bad` fails while `held`, which `after` needs, is running. Then release `held`."""
        self.world.plan.update({"make held": ["held"], "make bad": ["refuse"]})
        handle = await start(self.make("held"), self.make("bad"), self.make("after", "held"))
        await eventually(lambda: {"make held", "make bad"} <= set(self.world.log))

        async def has_failed() -> bool:
            return any(each.state == "absent" for each in (await self.query(handle)).steps)

        await until(has_failed)
        self.world.release("make held")
        return handle


@pytest.fixture
def plans(sagas: Sagas, world: World) -> Plans:
    """Plans in a world of this test's own."""
    return Plans(sagas, world)


@pytest.fixture
async def plan_worker(new_worker: NewWorker, request: pytest.FixtureRequest) -> AsyncIterator[Worker]:
    """A worker of plans, by default without a workflow cache, so that each task replays from the start."""
    async with new_worker(
        workflows=[ExecutePlan], max_cached_workflows=getattr(request, "param", 0)
    ) as running:
        yield running
