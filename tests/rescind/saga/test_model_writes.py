"""A model's writes commit only after a checked success, and its slips do not reach the provider."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest
from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, SagaRefused
from rescind.agents import AgentCalls, AgentOutcome, GivenUp, Limits
from rescind.agents._own_tools import can_make_steps, require_declared_tools
from rescind.agents._state import AgentRun, mark_tool_function
from tests.rescind import toy_world as toy
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World
from tests.support.app import define_client

SETTER = toy.MAKE_BLIND.model_copy(update={"allow_repeats": True})
MESSAGE = toy.MAKE_THING.model_copy(update={"stands_if": ("padding", "leave")})
TOOLS = [toy.MAKE_THING, SETTER, toy.TELL_WORLD]
SUCCESS = AgentOutcome(success=True, summary="")

Program = Callable[[], Awaitable[Any]]
PROGRAMS: dict[str, Program] = {}


@workflow.defn(sandboxed=False)
class RunProgram:
    """Runs the workflow code that a test has defined, also as an Update."""

    @workflow.run
    async def run(self, name: str) -> Any:
        return await PROGRAMS[name]()

    @workflow.update
    async def handle(self, name: str) -> Any:
        return await PROGRAMS[name]()


client = define_client(TOOLS, scope="module")
task_queue = define_task_queue(workflows=[RunProgram], max_cached_workflows=0)


def register(world: World, program: Program) -> str:
    PROGRAMS[name := f"{world.name}-{program.__name__}"] = program
    return name


@pytest.fixture
def run(sagas: Sagas, world: World) -> Callable[[Program], Awaitable[Any]]:
    world.plan["make sold_out"] = ["refuse"] * 9

    async def run_program(program: Program) -> Any:
        return await (await sagas.start(RunProgram.run, register(world, program))).result()

    return run_program


def make(world: World, name: str, tool: str = "make_thing", **more: str) -> tuple[str, dict[str, str]]:
    return f"toy-{tool}", {"world": world.name, "name": name, **more}


async def try_commit(saga: Saga) -> bool:
    with suppress(SagaRefused):
        await saga.commit(final=True)
        return True
    return False


@pytest.mark.parametrize("tool", ["make_thing", "tell_world"], ids=["applied", "queued"])
async def test_commit_needs_a_success_after_the_last_write_and_outside_tool_functions(
    run: Any, world: World, tool: str
) -> None:
    async def program() -> list[bool]:
        async with Saga(approved=[toy.TELL_WORLD]) as saga:
            model = AgentCalls(saga, TOOLS, limits=Limits(defer=[toy.TELL_WORLD]))
            SUCCESS.require_success()
            await model.call(*make(world, "a", tool))
            with AgentRun().enter(), mark_tool_function("agents"):
                SUCCESS.require_success()
            early = await try_commit(saga)
            SUCCESS.require_success()
            return [early, await try_commit(saga)]

    assert (await run(program), dict(world.makes)) == ([False, True], {"a": 1})


async def test_writes_that_the_commit_would_not_keep_need_no_success(run: Any, world: World) -> None:
    async def program() -> None:
        async with Saga() as saga:
            model = AgentCalls(saga, TOOLS)
            await model.call_or_error_text(*make(world, "sold_out"))
            with suppress(GivenUp):
                async with saga.savepoint():
                    await model.call(*make(world, "optional"))
                    await model.call("give_up", {})
            await saga.step(toy.MAKE_THING, toy.MakeThing(world=world.name, name="own"))
            await saga.commit()

    await run(program)
    assert list(world.things) == ["own"]


async def test_next_run_still_needs_the_success(run: Any, world: World) -> None:
    async def program() -> list[bool]:
        async with Saga() as saga:
            if not workflow.info().continued_run_id:
                await AgentCalls(saga, TOOLS).call(*make(world, "a"))
                workflow.continue_as_new(register(world, program))
            early = await try_commit(saga)
            SUCCESS.require_success()
            return [early, await try_commit(saga)]

    assert await run(program) == [False, True]


async def test_handlers_success_covers_only_the_keyed_saga_in_which_its_model_wrote(
    sagas: Sagas, world: World
) -> None:
    by_run: dict[object, dict[str, Any]] = {}

    def get_state() -> dict[str, Any]:
        return by_run.setdefault(asyncio.get_running_loop(), {})

    async def handler() -> None:
        await workflow.wait_condition(lambda: "other" in get_state())
        await AgentCalls(get_state()["served"], TOOLS).call(*make(world, "served"))
        SUCCESS.require_success()
        get_state()["is_done"] = True

    async def hold(key: str) -> bool:
        async with Saga(key=key) as saga:
            if key == "other":
                await AgentCalls(saga, TOOLS).call(*make(world, key))
            get_state()[key] = saga
            await workflow.wait_condition(lambda: "is_done" in get_state())
            if not (is_committed := await try_commit(saga)):
                await saga.rollback()
        return is_committed

    async def program() -> list[bool]:
        return await asyncio.gather(hold("served"), hold("other"))

    handle = await sagas.start(RunProgram.run, register(world, program))
    await handle.execute_update(RunProgram.handle, register(world, handler))
    assert (await handle.result(), list(world.things)) == ([True, False], ["served"])


async def test_each_refused_repeat_lets_one_call_of_a_later_response_run(run: Any, world: World) -> None:
    async def program() -> list[int]:
        async with Saga(approved=[toy.TELL_WORLD]) as saga:
            model = AgentCalls(saga, TOOLS)
            coffee, spelt_out = make(world, "coffee"), make(world, "coffee", padding="")
            mode, receipt = make(world, "mode", "make_blind"), make(world, "receipt", "tell_world")
            counts = []
            for response in ([coffee, spelt_out, coffee, receipt], [coffee] * 3, [mode, mode]):
                await model.call_all(response)
                counts.append(len(saga.report().steps))
            SUCCESS.require_success()
            await saga.commit()
        return counts

    assert await run(program) == [1, 3, 5]


async def test_message_waits_for_the_later_calls_of_its_response(run: Any, world: World) -> None:
    async def program() -> None:
        async with Saga() as saga:
            model = AgentCalls(saga, [MESSAGE, SETTER])
            await model.call_all([make(world, "paid"), make(world, "sold_out", "make_blind")])
            await model.call_all([make(world, "sent"), make(world, "room", "make_blind")])
            SUCCESS.require_success()
            await saga.commit()

    await run(program)
    assert list(world.makes) == ["room", "sent"]


async def test_undeclared_tool_is_refused_unless_the_saga_accepts_it(run: Any) -> None:
    async def program() -> list[bool]:
        accepted = []
        for key, options in enumerate([{}, {"read_only_calls": ["wire"]}, {"undoable_only": False}]):
            async with Saga(key=str(key), **options) as saga:
                accepted.append(False)
                with suppress(ApplicationError):
                    require_declared_tools(["wire"])
                    accepted[-1] = True
                await saga.rollback()
        return accepted

    assert await run(program) == [False, True, True]


async def test_agent_that_starts_after_a_step_is_not_refused(run, world) -> None:
    """The refusal would undo the step, perhaps only for the few orders that reach this agent."""

    async def program() -> None:
        async with Saga() as saga:
            await saga.step(toy.MAKE_THING, toy.MakeThing(world=world.name, name="paid"))
            require_declared_tools(["review"])
            await saga.commit()

    await run(program)
    assert "paid" in world.things


def test_only_a_function_that_awaits_something_can_make_steps() -> None:
    def wire() -> None: ...

    async def note() -> None: ...

    async def book() -> None:
        await note()

    assert [*map(can_make_steps, (wire, note, book))] == [False, False, True]


@pytest.mark.parametrize(
    ("names", "made"),
    [
        pytest.param(["[SHOP_TOKEN]/b"], [], id="a mask is refused"),
        pytest.param(["[SHOP_TOKEN]/b"] * 2, ["[SHOP_TOKEN]/b"], id="unless the model insists"),
        pytest.param(
            ["[URGENT] b", "[OTHER_TOKEN]"], ["[URGENT] b", "[OTHER_TOKEN]"], id="other brackets are text"
        ),
    ],
)
async def test_model_cannot_write_a_mask_that_it_was_shown(
    run, world: World, monkeypatch, names, made
) -> None:
    async def program() -> str:
        async with Saga() as saga:
            model = AgentCalls(saga, TOOLS)
            [shown] = await model.call_all([make(world, "[URGENT] s3cret-value")])
            for name in names:
                await model.call_all([make(world, name)])
            SUCCESS.require_success()
            await saga.commit()
        return shown

    monkeypatch.setenv("SHOP_TOKEN", "s3cret-value")
    monkeypatch.setenv("OTHER_TOKEN", "never-shown-1")
    assert "[URGENT] [SHOP_TOKEN]" in await run(program)
    assert list(world.things)[1:] == made
