"""Google ADK's limit on model calls fails the saga, and the workflow can still catch the error by its class."""

import pytest

from rescind import undoable
from rescind._core.saga._agent_frameworks import find_framework_failure
from tests.rescind.adapters.steps.app import in_saga
from tests.rescind.adapters.steps.test_rejected import Tenants, insert


class LlmCallsLimitExceededError(Exception):
    """Stands in for the error of ADK, which needs an environment of its own."""

    __module__ = "google.adk.agents.invocation_context"


async def run_agent():
    await insert()
    raise LlmCallsLimitExceededError("Max number of llm calls limit of `2` exceeded")


def catch(body):
    async def run():
        try:
            return await body()
        except LlmCallsLimitExceededError:
            return "caught"

    return run


@pytest.mark.parametrize(
    ("body", "outcome", "rows"),
    [
        pytest.param(in_saga(run_agent), "LlmCallsLimitExceededError", 0, id="not caught"),
        pytest.param(catch(in_saga(run_agent)), "caught", 0, id="caught outside the block"),
        pytest.param(in_saga(catch(run_agent)), "caught", 1, id="caught inside the block"),
    ],
)
async def test_call_limit_undoes_the_saga_unless_the_block_catches_it(app, body, outcome, rows):
    tenants = Tenants("")
    undoable(Tenants.insert, undo=Tenants.delete, idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(*tenants.activities):
        assert await app.run(body) == outcome
    assert (tenants.attempts, len(tenants.rows)) == (1, rows)


def test_call_limit_is_a_failure_unlike_another_error_of_the_same_name():
    limit, namesake = LlmCallsLimitExceededError(), type("LlmCallsLimitExceededError", (Exception,), {})()
    assert (find_framework_failure(limit), find_framework_failure(namesake)) == (limit, None)
