"""Deferred calls, calls that follow a failure, and tools that outlive a turn, with a script in place of a framework."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Annotated, Any

import pytest
from pydantic import Field
from temporalio import workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError

from rescind import RescindPlugin, Risk, Saga, SagaRefused, SagaReport, StepFailed
from rescind.agents import AgentCalls, AgentOutcome, ChatTurn, GivenUp, Limits, undoable_tool
from tests.rescind import toy_world as toy
from tests.rescind.approvals.conftest import People
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World

TOOLS = [toy.MAKE_THING, toy.MAKE_BLIND, toy.TELL_WORLD, toy.COUNT_THINGS]
DEFER = Limits(defer=[toy.TELL_WORLD])
APPROVED = [toy.TELL_WORLD]

Program = Callable[[], Awaitable[Any]]
PROGRAMS: dict[str, Program] = {}


async def commit_success(saga: Saga, *, final: bool | None = None) -> None:
    AgentOutcome(success=True, summary="").require_success()
    await saga.commit(final=final)


@workflow.defn(sandboxed=False)
class RunProgram:
    """Runs the workflow code that a test has defined."""

    @workflow.run
    async def run(self, name: str) -> Any:
        return await PROGRAMS[name]()


class Script:
    """Starts a test's program, and writes calls as a model does."""

    def __init__(self, sagas: Sagas, world: World) -> None:
        self._sagas, self._world = sagas, world

    def register(self, program: Program) -> str:
        PROGRAMS[name := f"{self._world.name}-{program.__name__}"] = program
        return name

    async def start(self, program: Program) -> Any:
        return await self._sagas.start(RunProgram.run, self.register(program))

    async def run(self, program: Program) -> Any:
        return await (await self.start(program)).result()

    def make(self, name: Any, tool: str = "make_thing") -> tuple[str, dict[str, Any]]:
        return f"toy-{tool}", {"world": self._world.name, "name": name}

    def tell(self, name: Any) -> tuple[str, dict[str, Any]]:
        return self.make(name, "tell_world")


@pytest.fixture(scope="module")
async def client(stack_environment: dict[str, str], ledger_dsn: str) -> Client:
    plugin = RescindPlugin([*TOOLS, POSTCARD], ledger=ledger_dsn, sweeping=None)
    return await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=[plugin])


task_queue = define_task_queue(workflows=[RunProgram])


@pytest.fixture
def script(sagas: Sagas, world: World) -> Script:
    world.plan.update({f"{verb} sold_out": ["refuse"] * 9 for verb in ("make", "tell")})
    return Script(sagas, world)


@pytest.mark.parametrize("failing", ["sold_out", ["invalid"]])
async def test_irreversible_call_after_a_failed_one_asks_nobody_until_the_model_asks_again(
    script: Script, world: World, failing: Any
) -> None:
    async def program() -> None:
        async with Saga() as saga:
            model = AgentCalls(saga, TOOLS)
            await model.call_all(
                [script.make(failing), script.tell("booked"), script.make("a"), script.tell("booked")]
            )
            await model.call_all([script.make("b", "misspelt"), script.tell("booked")])
            await model.call_all([script.tell("sorry")])
            await commit_success(saga)

    people = People(await script.start(program))
    await people.asked("tell_world#1")
    await people.say("approve", step="tell_world#1", who="anna")
    await people.handle.result()
    assert list(world.things) == ["a", "sorry"]


async def test_only_a_reversible_failure_of_the_same_response_stops_a_call(
    script: Script, world: World
) -> None:
    async def program() -> None:
        async with Saga(approved=APPROVED) as saga:
            model = AgentCalls(saga, TOOLS)
            call = model.call_or_error_text
            await model.call_all([script.tell("sold_out"), ("toy-count_things", {}), script.tell("batch")])
            await asyncio.gather(call(*script.make("sold_out")), call(*script.tell("overlapping")))
            await call(*script.tell("later"))
            await asyncio.gather(
                model.call_all([script.make("sold_out")]), model.call_all([script.tell("other")])
            )
            await commit_success(saga)

    await script.run(program)
    assert list(world.things) == ["batch", "later", "other"]


async def test_step_in_doubt_stops_the_model_but_not_the_workflow(
    script: Script, world: World, sagas: Sagas
) -> None:
    world.plan["make wire"] = ["lose_reply"]

    async def program() -> None:
        async with Saga(approved=APPROVED) as saga:
            with suppress(StepFailed):
                await saga.step(toy.MAKE_BLIND, toy.MakeThing(world=world.name, name="wire"))
            await AgentCalls(saga, TOOLS).call_all([script.make("again"), script.tell("paid")])
            await saga.step(toy.TELL_WORLD, toy.MakeThing(world=world.name, name="checking"))

    await sagas.failure(await script.start(program))
    assert dict(world.makes) == {"wire": 1, "checking": 1}


async def test_deferred_calls_run_once_at_the_commit_with_their_approval(
    script: Script, world: World
) -> None:
    async def program() -> list[str]:
        async with Saga() as saga:
            AgentCalls(saga, [], limits=DEFER)  # it applies to the other toolset too
            told = await AgentCalls(saga, TOOLS).call_all(
                [script.tell("mail"), script.tell("mail"), script.tell(["invalid"]), script.make("a")]
            )
            await commit_success(saga, final=True)
        return told

    people = People(await script.start(program))
    await people.asked("tell_world#1")
    report = await people.handle.query("rescind_report", result_type=SagaReport)
    assert (list(world.things), report.deferred) == (["a"], [report.steps[-1].summary])
    await people.say("approve", step="tell_world#1", who="anna")
    assert [text.split()[0] for text in (await people.handle.result())[:3]] == [
        "Queued.",
        "Already",
        "Invalid",
    ]
    assert dict(world.makes) == {"a": 1, "mail": 1}
    assert (await people.handle.query("rescind_report", result_type=SagaReport)).deferred == []


async def send_postcard(text: Annotated[str, Field(max_length=5)]) -> None:
    """Send a postcard."""


POSTCARD = undoable_tool(send_postcard, undo=None, risk=Risk.HIGH)


async def test_constraints_of_a_function_are_checked_before_it_is_queued(script: Script) -> None:
    async def program() -> list[str]:
        async with Saga() as saga:
            model = AgentCalls(saga, [POSTCARD], limits=Limits(defer=[POSTCARD]))
            await model.call_all(("send_postcard", {"text": text}) for text in ("much too long", "short"))
            queued = saga.report().deferred
            await saga.rollback()
        return queued

    assert ["short" in summary for summary in await script.run(program)] == [True]


async def test_each_rollback_drops_only_the_deferred_calls_that_it_covers(
    script: Script, world: World
) -> None:
    async def program() -> None:
        async with Saga(approved=APPROVED) as saga:
            model = AgentCalls(saga, TOOLS, limits=DEFER)
            undo_to = "undo_to", {"savepoint": "savepoint-1"}
            await model.call_all([script.tell("kept"), ("savepoint", {}), script.tell("by model"), undo_to])
            mark = saga.mark()
            await model.call_all([script.tell("by mark"), script.tell("kept")])
            await saga.undo_to(mark)
            await model.call_all(
                [script.tell("before a failure"), script.make("sold_out"), script.tell("after it")]
            )

            async def fail_in_savepoint() -> None:
                with suppress(ApplicationError):
                    async with saga.savepoint():
                        async with saga.savepoint():
                            await model.call_all([script.tell("by block"), script.tell("shared")])
                        raise ApplicationError("no")

            await asyncio.gather(fail_in_savepoint(), model.call_all([script.tell("shared")]))
            await commit_success(saga, final=True)
        async with Saga(key="rolled back", approved=APPROVED) as saga:
            await AgentCalls(saga, TOOLS, limits=DEFER).call(*script.tell("by saga"))
            assert (await saga.rollback()).deferred == []

    await script.run(program)
    assert dict(world.makes) == {"kept": 1, "shared": 1}


async def test_deferred_call_that_fails_rolls_back_even_if_the_error_is_caught(
    script: Script, world: World, sagas: Sagas
) -> None:
    async def program() -> None:
        async with Saga(approved=APPROVED) as saga:
            model = AgentCalls(saga, TOOLS, limits=DEFER)
            await model.call_all([script.make("a"), script.tell("sold_out"), script.tell("next")])
            with suppress(StepFailed):
                await commit_success(saga, final=True)
            await commit_success(saga, final=True)

    assert (await sagas.failure(await script.start(program))).type == "SagaUndone"
    assert (world.things, dict(world.makes)) == ({}, {"a": 1})


async def test_queue_cannot_be_lost_to_a_parent_or_the_next_run(script: Script, world: World) -> None:
    async def child() -> None:
        async with Saga(approved=APPROVED) as saga:
            await AgentCalls(saga, TOOLS, limits=DEFER).call_all([script.make("a"), script.tell("child")])
            await commit_success(saga)

    async def program() -> None:
        async with Saga(approved=APPROVED) as saga:
            with suppress(StepFailed):
                await saga.child(RunProgram.run, script.register(child))
            await AgentCalls(saga, TOOLS, limits=DEFER).call(*script.tell("mail"))
            with suppress(SagaRefused):
                workflow.continue_as_new(script.register(child))
            await commit_success(saga, final=True)

    await script.run(program)
    assert dict(world.makes) == {"mail": 1}


@pytest.mark.parametrize("defer", ["toy.tell_world", toy.TELL_WORLD, ["email"], [print], [toy.COUNT_THINGS]])
async def test_unusable_defer_is_rejected(script: Script, sagas: Sagas, defer: Any) -> None:
    async def program() -> None:
        async with Saga() as saga:
            AgentCalls(saga, TOOLS, limits=Limits(defer=defer))

    assert (await sagas.failure(await script.start(program))).cause.type == "AgentRefused"


async def test_kept_tools_join_each_turn_with_their_limits(script: Script, world: World) -> None:
    async def program() -> None:
        is_next_turn = False

        async def call_late() -> None:
            await workflow.wait_condition(lambda: is_next_turn)
            await model.call_or_error_text(*script.make("late"))

        async with ChatTurn(1) as saga:
            first_turn = saga
            AgentCalls(saga, [], limits=DEFER)
            model, late = AgentCalls(saga, TOOLS), asyncio.create_task(call_late())
            await model.call(*script.make("a"))
            await commit_success(saga)
        async with ChatTurn(2, approved=APPROVED) as saga:
            await model.call_all([script.make("b"), script.tell("dropped")])
            await saga.rollback()
        async with ChatTurn(3, approved=APPROVED) as saga:
            is_next_turn = True
            await late
            with suppress(GivenUp):
                async with first_turn.savepoint():
                    await model.call(*script.make("tried"))
                    await model.call("give_up", {})
            await model.call_all([("undo", {"turns": [1]}), script.tell("mail"), script.make("c")])
            await commit_success(saga)

    await script.run(program)
    assert (list(world.things), list(world.makes)) == (["c", "mail"], ["a", "b", "tried", "c", "mail"])
