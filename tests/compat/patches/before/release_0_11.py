"""Runs of 0.11.0."""

from temporalio.client import Client
from temporalio.common import RetryPolicy

from tests.compat.patches import scenario_model_writes as writes
from tests.compat.patches import scenario_workflow_retry as retry
from tests.compat.patches.before.stage import Handle, Scenario, wait_for_end


async def get_retry(client: Client, handle: Handle) -> Handle:
    await wait_for_end(client, handle)
    return client.get_workflow_handle(handle.id)


SCENARIOS = {
    "rescind-checks-earlier-attempts": Scenario(
        retry.BillMonth, get_retry, start={"retry_policy": RetryPolicy(maximum_attempts=2)}
    ),
    "rescind-checks-model-writes": Scenario(writes.RepeatCoffee),
    "rescind-holds-messages": Scenario(writes.PostCardFirst),
}
TOOLS = [*writes.TOOLS]
ACTIVITIES = [retry.bill_month]
