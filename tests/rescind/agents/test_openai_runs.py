"""Sub-agents, `activity_as_tool` and function tools of the OpenAI Agents SDK after a failure."""

from contextlib import suppress
from datetime import timedelta
from typing import Annotated, Any

import pytest
from agents import Agent, OpenAIProvider, Runner, function_tool, handoff
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.openai_agents import OpenAIAgentsPlugin
from temporalio.openai_agents.workflow import activity_as_tool

from embedded.scripted_model import Http, Raw, Scripted, calls
from rescind import RescindPlugin, Risk, Saga, undoable
from rescind.agents import AgentCalls, AgentOutcome, Limits
from rescind.agents.openai_agents import saga_tools
from rescind.tools.money import WHOLE, Currency
from tests.rescind import toy_world as toy
from tests.rescind.agents.scenarios import ASKED, DONE, make, report_outcome
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World
from tests.support.sdk_limits import long_deadlock_limit

OPTIONS: dict[str, Any] = {"start_to_close_timeout": timedelta(minutes=1)}
FAILED = report_outcome(success=False, summary="sold out")


@activity.defn
async def hold_cabin(world: str, name: str) -> str:
    """Hold a cabin."""
    if name == "sold_out":
        return "error"
    toy.WORLDS[world].make(name, "held")
    return name


@activity.defn
async def free_cabin(world: str, name: str) -> None:
    toy.WORLDS[world].take_away(name)


@activity.defn
async def text_guest(world: str, name: str) -> None:
    """Send a text message."""
    toy.WORLDS[world].make(name, "sent")


@activity.defn
async def tip_porter(world: str, currency: Currency) -> None:
    """Pay a tip."""
    toy.WORLDS[world].make(currency, "paid")


@activity.defn
async def pay_deposit(world: str, amount: Annotated[int, WHOLE] = 0, gift: int = 0, seats: int = 1) -> None:
    """Pay a deposit."""
    toy.WORLDS[world].make(f"{amount} {gift} {seats}", "paid")


DEPOSIT = undoable(pay_deposit, undo=None, risk=Risk.HIGH)
TIP = undoable(tip_porter, undo=None, risk=Risk.HIGH)
HOLD = undoable(
    hold_cabin,
    undo=free_cabin,
    failed_if=lambda result: result == "error",
    idempotent=True,
    undo_idempotent=True,
    creates=True,
)
TEXT = undoable(text_guest, undo=None, risk=Risk.HIGH)
TOOLS = [toy.MAKE_THING, toy.TELL_WORLD]


@function_tool
async def hold_any(world: str) -> None:
    """Fall back to another cabin, and confirm that one."""
    for call, name in ((hold_cabin, "sold_out"), (hold_cabin, "other"), (text_guest, "other is held")):
        await workflow.execute_activity(call, args=[world, name], **OPTIONS)


@workflow.defn(sandboxed=False)
class Delegate:
    """A manager with a sub-agent and activities as its tools."""

    @workflow.run
    async def run(self, defers_text: bool) -> None:
        async with Saga(approved=[toy.TELL_WORLD, TEXT, TIP, DEPOSIT]) as saga:
            limits = Limits(defer=[toy.TELL_WORLD, *[TEXT] * defers_text])
            own = saga_tools(saga, TOOLS, limits=limits)
            helper = Agent(name="helper", model="scripted", tools=own, output_type=AgentOutcome)
            model = AgentCalls(saga, TOOLS)

            @function_tool
            async def try_task(task: str) -> None:
                """Delegate in a savepoint."""
                async with saga.savepoint():
                    (await Runner.run(helper, task)).final_output.require_success()

            @function_tool
            async def make_or_apologize(world: str) -> None:
                """Handle a failure of `AgentCalls`."""
                await model.call_or_error_text("toy-make_thing", {"world": world})
                await model.call("toy-tell_world", {"world": world, "name": "apology"})

            tools = [
                try_task,
                make_or_apologize,
                *saga_tools(saga, [TEXT])[:1],
                helper.as_tool("ask", "Delegate.", max_turns=2),
                *(activity_as_tool(each, **OPTIONS) for each in (hold_cabin, text_guest, tip_porter)),
                activity_as_tool(pay_deposit, **OPTIONS),
                hold_any,
                *own,
            ]
            await Runner.run(Agent(name="manager", model="scripted", tools=tools), "go")
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit(final=True)


@workflow.defn(sandboxed=False)
class HandOff:
    """Two agents that the first can reach have tools without an undo."""

    @workflow.run
    async def run(self, goal: str) -> None:
        @function_tool
        def wire() -> None: ...

        last = Agent(
            name="last", tools=[activity_as_tool(each, **OPTIONS) for each in (hold_cabin, free_cabin)]
        )
        first = Agent(name="first", tools=[hold_any])
        first.handoffs = [Agent(name="second", tools=[wire], handoffs=[first, handoff(last)])]
        async with Saga() as saga:
            try:
                await Runner.run(first, goal)
            finally:
                await saga.rollback()


@pytest.fixture(scope="module")
async def client(stack_environment: dict[str, str], ledger_dsn: str, one_model: Scripted) -> Client:
    ASKED.base_url = one_model.url
    plugins = [
        OpenAIAgentsPlugin(model_provider=OpenAIProvider(openai_client=ASKED)),
        RescindPlugin([*TOOLS, HOLD, TEXT, TIP, DEPOSIT], ledger=ledger_dsn, sweeping=None),
    ]
    return await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=plugins)


@pytest.fixture(scope="module", autouse=True)
def slow_imports():
    """The framework's imports in the first turn take seconds on a busy machine."""
    with long_deadlock_limit():
        yield


task_queue = define_task_queue(workflows=[Delegate, HandOff])

ASK = calls(("ask", {"input": "go"}))


@pytest.mark.parametrize(
    "ending", [FAILED, Http(400), calls(("savepoint", {}))], ids=["reply", "error", "turn limit"]
)
async def test_sub_agent_that_fails_after_a_step_gives_up(
    ending: Any, model: Scripted, world: World, sagas: Sagas
) -> None:
    model.answers = [ASK, calls(make(world, "first")), ending, ASK, calls(make(world, "second")), DONE, DONE]
    assert (await sagas.failure(await sagas.start(Delegate.run, False))).type == "SagaUndone"
    assert (world.things, dict(world.makes)) == ({}, {"first": 1})


async def test_sub_agent_that_fails_without_a_step_loses_only_its_queued_calls(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    kept, dropped = (make(world, name, "tell_world") for name in ("kept", "dropped"))
    model.answers = [calls(make(world, "a"), kept), ASK, calls(kept, dropped), FAILED, DONE]
    await (await sagas.start(Delegate.run, False)).result()
    assert list(world.things) == ["a", "kept"]


async def test_activities_as_tools_do_not_confirm_a_failure_in_either_order(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    def call(tool: str, name: str) -> tuple[str, dict[str, str]]:
        return tool, {"world": world.name, "name": name}

    sold_out, held = call("hold_cabin", "sold_out"), call("text_guest", "held")
    model.answers = [
        calls(held, sold_out),
        calls(make(world, "queued", "tell_world"), sold_out, held),
        calls(call("text_guest", "sorry")),
        calls(("hold_any", {"world": world.name})),
        calls(("make_or_apologize", {"world": world.name})),
        DONE,
    ]
    await (await sagas.start(Delegate.run, False)).result()
    assert list(world.things) == ["sorry", "other", "other is held", "apology"]
    assert "hold_cabin" in model.heard(1)[0]


async def test_activity_as_tool_does_not_send_a_deferred_message_early(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    model.answers = [calls(("text_guest", {"world": world.name, "name": "early"})), DONE]
    await sagas.failure(await sagas.start(Delegate.run, True))
    assert not world.makes


@pytest.mark.parametrize(
    "delegation", [("ask", {"input": "go"}), ("try_task", {"task": "go"})], ids=lambda call: call[0]
)
@pytest.mark.parametrize("succeeds", [False, True])
async def test_messages_beside_a_delegation_depend_on_its_outcome(
    delegation: Any, succeeds: bool, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The call after the adapter's message does not overtake it."""
    texts = [(tool, {"world": world.name, "name": tool}) for tool in ("text_guest", "activity-text_guest")]
    first = calls(delegation, make(world, "queued", "tell_world"), *texts, make(world, "later"))
    model.answers = [first, calls(make(world, "room")), DONE if succeeds else FAILED, DONE]
    with suppress(WorkflowFailureError):
        await (await sagas.start(Delegate.run, False)).result()
    made = list(world.makes)
    if succeeds:
        made.remove("text_guest")
        assert made == ["room", "activity-text_guest", "later", "queued"]
    else:
        assert set(made) - {"later"} == {"room"}


async def test_activity_as_tool_returns_a_refused_argument_to_the_model(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    model.answers = [
        *(calls(("tip_porter", {"world": world.name, "currency": each})) for each in ("xyz", "eur")),
        DONE,
    ]
    await (await sagas.start(Delegate.run, False)).result()
    assert (list(world.things), "Invalid arguments" in model.heard(1)[0]) == (["eur"], True)


async def test_activity_as_tool_judges_a_number_as_the_model_wrote_it(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    fields = '"amount": 42.00', '"amount": "43.00"', '"gift": 44.00', '"amount": 4200, "seats": 2.0'
    model.answers = [
        *(calls(("pay_deposit", Raw(f'{{"world": "{world.name}", {each}}}'))) for each in fields),
        DONE,
    ]
    await (await sagas.start(Delegate.run, False)).result()
    assert list(world.things) == ["4200 0 2"]


async def test_activity_as_tool_runs_neither_a_misspelt_call_nor_an_unconfirmed_repeat(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    tip = "tip_porter", {"world": world.name, "currency": "eur"}
    misspelt = "tip_porter", {"world": world.name, "currency": "usd", "amuont": 5}
    model.answers = [calls(misspelt), calls(tip, tip, tip), calls(tip), DONE]
    await (await sagas.start(Delegate.run, False)).result()
    assert dict(world.makes) == {"eur": 2}


async def test_undeclared_tools_behind_handoffs_are_named_before_the_first_request(
    model: Scripted, sagas: Sagas
) -> None:
    failure = await sagas.failure(await sagas.start(HandOff.run, "go"))
    assert (model.asked, failure.type) == ([], "AgentRefused")
    assert "undo: free_cabin, wire." in failure.message
