"""Runs the graph of `order_graph.py` in a saga. `help("rescind.agents.langgraph")` describes the worker's setup."""

from temporalio import workflow

from model_limits import MAX_REQUESTS
from rescind import Saga
from rescind.agents.langgraph import get_outcome, run_graph


@workflow.defn
class Assistant:
    @workflow.run
    async def run(self, goal: str) -> str:
        async with Saga() as saga:
            outcome = get_outcome(await run_graph("orders", goal, {"recursion_limit": 2 * MAX_REQUESTS}))
            outcome.require_success()
            await saga.commit(final=True)
        return outcome.summary
