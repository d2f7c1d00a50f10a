"""An `as_tool` sub-agent that is cancelled in a step: by its timeout, by the code, or with the workflow."""

import asyncio
import gc
from collections.abc import Iterator
from contextlib import suppress

import pytest
from agents import Agent, Runner
from temporalio import workflow

from embedded.scripted_model import Scripted, calls
from rescind import Saga
from rescind.agents import AgentOutcome, Limits
from rescind.agents.openai_agents import saga_tools
from tests.rescind import toy_world as toy
from tests.rescind.agents.scenarios import DONE, make
from tests.rescind.agents.test_openai_runs import ASK, TOOLS, client
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import get_outcome
from tests.rescind.sagas import Handle, Sagas, until_called
from tests.rescind.toy_world import World

__all__ = ["client"]

# The SDK takes an eviction for a tool's error, and creates hooks that never run.
pytestmark = [pytest.mark.release, pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")]


@pytest.fixture(autouse=True)
def _collect_hooks() -> Iterator[None]:
    yield
    gc.collect()


@workflow.defn(sandboxed=False)
class DelegateInTime:
    """Commits when its manager has finished, or once a signal has stopped it."""

    @workflow.run
    async def run(self, seconds: float) -> None:
        async with Saga(approved=[toy.TELL_WORLD]) as saga:
            tools = saga_tools(saga, TOOLS, limits=Limits(defer=[toy.TELL_WORLD]))
            helper = Agent(name="helper", model="scripted", tools=tools, output_type=AgentOutcome)
            ask = helper.as_tool("ask", "Delegate.")
            ask.timeout_seconds = seconds
            self.task = asyncio.create_task(
                Runner.run(Agent(name="lead", model="scripted", tools=[ask]), "go")
            )
            with suppress(asyncio.CancelledError):
                await self.task
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit(final=True)

    @workflow.signal
    def stop(self) -> None:
        self.task.cancel()


# Without a cache, the workflow is evicted after each of its tasks.
task_queue = define_task_queue(workflows=[DelegateInTime], max_cached_workflows=0)


async def start(model: Scripted, world: World, sagas: Sagas, first: list, seconds: float) -> Handle:
    world.plan["make slow"] = ["held"]
    again = [ASK, calls(make(world, "second")), DONE]
    model.answers = [ASK, calls(*first), calls(make(world, "slow")), *again, DONE]
    handle = await sagas.start(DelegateInTime.run, seconds)
    await until_called(world, "make slow")
    return handle


@pytest.mark.parametrize(
    ("has_step", "expected"), [(True, ("SagaUndone", [])), (False, (None, ["second"]))], ids=["step", "queue"]
)
async def test_sub_agent_that_times_out_in_a_step_leaves_nothing_to_commit(
    has_step: bool, expected: tuple, model: Scripted, world: World, sagas: Sagas
) -> None:
    first = [make(world, "first")] * has_step + [make(world, "receipt", "tell_world")]
    handle = await start(model, world, sagas, first, 10)  # less than the step's own timeout
    await sagas.until(handle, "timer_fired")
    world.release("make slow")
    assert (await get_outcome(handle), list(world.things)) == expected


@pytest.mark.parametrize(
    ("stop", "expected"), [("cancel", ("CancelledError", [])), ("signal", (None, ["first"]))]
)
async def test_any_other_cancellation_is_left_to_the_workflow(
    stop: str, expected: tuple, model: Scripted, world: World, sagas: Sagas
) -> None:
    handle = await start(model, world, sagas, [make(world, "first")], 600)
    await (handle.cancel() if stop == "cancel" else handle.signal("stop"))
    await sagas.until(handle, "activity_task_cancel_requested")
    world.release("make slow")
    assert (await get_outcome(handle), list(world.things)) == expected
