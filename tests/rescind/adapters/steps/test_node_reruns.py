"""A LangGraph node that runs again reuses its steps. Every workflow task replays, unless a test says otherwise."""

import asyncio
from contextlib import suppress
from typing import TypedDict

import pytest
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import END, START, StateGraph
from langgraph.types import Command, RetryPolicy, interrupt
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Saga
from tests.rescind.adapters.steps.app import call
from tests.rescind.adapters.steps.books import Books, Declined, declare_charge


class State(TypedDict, total=False):
    """How often the graph has visited its node."""

    visits: int


def check_out(node, *, visits=1, runs=1, fail=False, **options):
    """Return a workflow whose graph visits `node` so many times in each of its runs, and answers every question."""

    async def visit(state: State) -> State:
        await node(sagas[-1])
        return {"visits": state["visits"] + 1}

    async def choose(state: State) -> str:
        return "node" if state["visits"] < visits else END

    graph, sagas = StateGraph(State), []
    graph.add_node("node", visit, **options).add_edge(START, "node").add_conditional_edges("node", choose)

    async def run():
        async with Saga() as saga:
            sagas.append(saga)
            for _ in range(runs):
                app, config = graph.compile(InMemorySaver()), {"configurable": {"thread_id": "1"}}
                state = await app.ainvoke({"visits": 0}, config)
                while state.get("__interrupt__"):
                    state = await app.ainvoke(Command(resume="yes"), config)
            if fail:
                raise ApplicationError("the order has failed")
            await saga.commit(final=True)
        return "committed"

    return run


async def charge_and_ask(_):
    await call(Books.charge, "coffee")
    interrupt("Gift wrap?")


async def charge_around_questions(_):
    first = await call(Books.charge, "coffee")
    interrupt("Another?")
    second = await call(Books.charge, "coffee")
    interrupt("Gift wrap?")
    assert first != second


async def ask_during_a_charge(_):
    charge = call(Books.charge, "coffee")
    await asyncio.sleep(0)
    interrupt("Gift wrap?")
    await charge


async def undo_before_asking(saga):
    await (charge := call(Books.charge, "coffee"))
    await saga.undo(charge)
    await call(Books.charge, "tea")
    interrupt("Gift wrap?")


async def undo_after_asking(saga):
    await (charge := call(Books.charge, "coffee"))
    interrupt("Cancel it?")
    await saga.undo(charge)


@pytest.mark.parametrize(
    ("node", "options", "charges", "refunds"),
    [
        (charge_and_ask, {}, ["coffee"], 0),
        (charge_and_ask, {"fail": True}, [], 1),
        (charge_and_ask, {"visits": 2}, ["coffee"] * 2, 0),
        (charge_and_ask, {"runs": 2}, ["coffee"] * 2, 0),
        (charge_around_questions, {}, ["coffee"] * 2, 0),
        (ask_during_a_charge, {}, ["coffee"], 0),
        (undo_before_asking, {}, ["tea"], 2),
        (undo_after_asking, {}, [], 1),
    ],
)
async def test_node_makes_each_charge_once(app, node, options, charges, refunds):
    books = Books()
    declare_charge()
    async with books.serve(app, cache=0):
        outcome = await app.run(check_out(node, **options))
    assert (list(books.charges.values()), len(books.refunds)) == (charges, refunds)
    assert (outcome == "committed") is ("fail" not in options)


async def test_retried_node_reuses_its_charge_and_repeats_the_declined_one(app):
    async def charge_twice(_):
        await call(Books.charge, "coffee")
        books.faults += declines[:1]
        del declines[:1]
        await call(Books.charge, "tea")

    books, declines = Books(), [Declined()]
    declare_charge()
    policy = RetryPolicy(initial_interval=0.01, jitter=False, retry_on=ActivityError)
    async with books.serve(app):
        assert await app.run(check_out(charge_twice, retry_policy=policy)) == "committed"
    assert list(books.charges.values()) == ["coffee", "tea"]


async def test_charge_in_doubt_raises_again(app):
    async def go_on_after_a_failure(_):
        with suppress(ActivityError):
            await call(Books.charge, "coffee")
            returned.append(True)
        interrupt("Try another card?")

    books, returned = Books(), []
    books.faults = [TimeoutError()]
    declare_charge()
    async with books.serve(app):
        assert await app.run(check_out(go_on_after_a_failure)) == "UndoIncomplete"
    assert (len(books.charges), returned) == (1, [])
