"""Offers a pydantic-ai agent a tool that can pay only for the user's own order.

The function `pay` runs in the workflow and fills in the argument `order`, so the model cannot choose it. `AgentCalls`
then runs the activity as a step. Use the same pattern for any tool that reads or changes the agent's run context, such
as pydantic-ai's `ctx.deps`.

If the step fails, `call_or_error_text` returns the error as text for the model. If your function must continue only
after a success, use `calls.call`, which raises an error instead. However, `calls.call` raises no error for a decline
that the activity returns as a value and declares with `failed_if`, so check the returned text too.
"""

from pydantic_ai import FunctionToolset, Tool

from activities import CHARGE
from rescind import Saga
from rescind.agents import AgentCalls


def tools_for(saga: Saga, order: str) -> FunctionToolset:
    calls = AgentCalls(saga, [CHARGE])

    async def pay(item: str) -> str:
        """Pay for an item of the user's order."""
        return await calls.call_or_error_text("activity-charge", {"order": order, "item": item})

    return FunctionToolset([Tool(pay, durable=False)], id="own-order")
