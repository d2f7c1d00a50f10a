"""A look that began before a person's word was taken, and is answered after it."""

import asyncio
import uuid
from typing import Any

import pytest
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput, Interceptor, Worker

from rescind.ledger import Ledger
from tests.rescind.reconciliation.driver import ReconciliationDriver
from tests.rescind.reconciliation.receiver import Receiver
from tests.rescind.toy_workflows import WORKFLOWS, Plan
from tests.rescind.toy_world import World


class AnswersLate(Interceptor):
    """Lets a look read at once, and be answered half a second later."""

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002
        return _Late(next)


class _Late(ActivityInboundInterceptor):
    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002
        answer = await super().execute_activity(input)
        if activity.info().activity_type == "rescind.look_what_is_open":
            await asyncio.sleep(0.5)
        return answer


@pytest.mark.release
async def test_stale_refresh_does_not_overwrite_operator_decision(
    hasty_client: Client, ledger: Ledger, posts: Receiver, world: World
) -> None:
    """What was said is kept, with who and why."""
    queue = f"late-{uuid.uuid4()}"
    async with Worker(hasty_client, task_queue=queue, workflows=WORKFLOWS, interceptors=[AnswersLate()]):
        desk = ReconciliationDriver(hasty_client, ledger, queue, posts)
        names = [f"a{number}" for number in range(6)]
        for name in names:
            world.plan[f"unmake {name}"] = ["conflict"]
        world.plan["unmake b"] = ["fail"] * 999
        handle = await desk.run_until_unresolved(Plan(world=world.name, things=[*names, "b"], fail=True))
        for number in range(1, 7):
            await desk.send_action(handle, "waive", f"make_thing#{number}", note="keep it")
        world.plan["unmake b"] = []
        closed = (await desk.wait_until_closed(handle)).closed
        said = {closed[f"make_thing#{number}"] for number in range(1, 7)}
        assert said == {"waived by anna: keep it"}
