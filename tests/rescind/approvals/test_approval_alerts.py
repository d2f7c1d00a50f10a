"""Approvers get each request once, on their own channels, and can decide with the message's commands."""

import asyncio
import logging
import shlex

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.worker import ActivityInboundInterceptor, Interceptor, Worker

from rescind._core.approvals._payloads import REQUEST_APPROVAL_ACTIVITY
from tests.rescind.alerts.pager import Pager
from tests.rescind.approvals.conftest import People
from tests.rescind.approvals.gated_workflows import Asking, AskPeople
from tests.rescind.sagas import until
from tests.rescind.toy_world import TOOLS
from tests.support.app import define_client

pytestmark = pytest.mark.ci

OPERATORS, APPROVERS, DOWN = Pager(), Pager(), Pager("down")

client = define_client(
    TOOLS,
    own_namespace="approvers",
    alerts=[OPERATORS],
    approval_alerts=[DOWN, APPROVERS],
    console_url="http://localhost:1",
)


class LoseFirstResponse(Interceptor):
    """Makes Temporal repeat each request's activity after it has run."""

    def intercept_activity(self, next):  # noqa: A002
        class Lossy(ActivityInboundInterceptor):
            async def execute_activity(self, input):  # noqa: A002
                result, info = await super().execute_activity(input), activity.info()
                if (info.activity_type, info.attempt) == (REQUEST_APPROVAL_ACTIVITY.name, 1):
                    raise ApplicationError("the response was lost")
                return result

        return Lossy(next)


async def list_deliveries(client, handle) -> list:
    found = client.list_workflows("WorkflowId STARTS_WITH 'rescind-approvers-'")
    return [client.get_workflow_handle(each.id) async for each in found if handle.id in each.id]


async def test_request_is_sent_once_and_a_channel_that_is_down_delays_nothing(sagas, world, caplog) -> None:
    caplog.set_level(logging.INFO, "rescind")
    DOWN.outages, worker = (
        10**9,
        Worker(
            sagas.client,
            task_queue=sagas.task_queue,
            workflows=[AskPeople],
            interceptors=[LoseFirstResponse()],
        ),
    )
    async with worker:
        handle = await sagas.start(AskPeople.run, Asking(world=world.name))
        await People(handle).asked("tell_world#1")

        async def has_arrived() -> bool:
            return bool(APPROVERS.alerts and await list_deliveries(sagas.client, handle))

        await until(has_arrived)
        [request], alert = await sagas.ledger.gates(await sagas.saga_id(handle)), APPROVERS.alerts[0]
        assert (alert.expires_at, alert.is_all_clear) == (request.until, False)
        assert alert.url in alert.text
        assert "name=hello" in alert.text
        [words] = [shlex.split(line) for line in alert.text.splitlines() if "rescind approve " in line]
        assert words[2:5] == [alert.saga, "--step", "tell_world#1"]
        assert any(" ".join(words[:3]) in message for message in caplog.messages)

        await People(handle).say("approve", step=words[4], digest=words[6], who="anna")
        await handle.result()
        assert list(world.things) == ["hello"]
        DOWN.outages = 0
        await asyncio.gather(*(each.result() for each in await list_deliveries(sagas.client, handle)))
    assert (APPROVERS.alerts, DOWN.alerts, OPERATORS.alerts) == ([alert], [], [])
