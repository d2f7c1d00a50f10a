"""A counter that claims `creates=True` conflicts like an upsert, and the change that its alert names ends that."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Any
from uuid import uuid4

from temporalio import workflow
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Increment, Saga
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.alerts._models import redact_alert
from rescind.cli._app import app
from rescind.sql import undoable_transaction
from tests.rescind.alerts.notices import Channel
from tests.rescind.saga.scripted import get_outcome
from tests.rescind.sagas import eventually
from tests.rescind.sql.bank import get_client
from tests.rescind.sql.conftest import Site
from tests.support.app import ConnectApp
from tests.support.commands import invoke_async, point_at


async def add_to_cart(db: Any, item: str) -> int:
    added = await db.execute("update cart set n = n + 1 where item = %s returning id", [item])
    return (await added.fetchone())[0]


async def remove_from_cart(db: Any, line: int) -> None:
    await db.execute("update cart set n = n - 1 where id = %s", [line])


@workflow.defn(sandboxed=False)
class OrderTea:
    """Adds to the one line of the cart."""

    @workflow.run
    async def run(self, is_declined: bool) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(
                "add_to_cart", "tea", start_to_close_timeout=timedelta(seconds=60)
            )
            if is_declined:
                raise ApplicationError("the card was declined", type="Declined")
            await saga.commit(final=True)


async def test_advised_declaration_undoes_the_stuck_step_and_later_ones(
    site: Site, connect_app: ConnectApp
) -> None:
    channel, queue = Channel(), uuid4().hex

    @asynccontextmanager
    async def deploy(**options: Any) -> AsyncGenerator[None]:
        step = undoable_transaction(get_client, add_to_cart, undo=remove_from_cart, **options)
        try:
            client = await connect_app(alerts=[channel])
            async with Worker(client, task_queue=queue, workflows=[OrderTea], activities=step.activities):
                yield
        finally:
            del UNDOABLE_ACTIVITIES["add_to_cart"]

    async def order(*, is_declined: bool) -> object:
        client = site.sagas.client
        return await get_outcome(
            await client.start_workflow(OrderTea.run, is_declined, id=uuid4().hex, task_queue=queue)
        )

    async def retry() -> int:
        with point_at(
            site.environment["TEMPORAL_ADDRESS"], "default", site.environment["RESCIND_LEDGER_DSN"]
        ):
            await invoke_async(app, "retry", alert.saga, "add_to_cart#1")
        return site.sql("select n from cart")[0][0]

    def list_alerts() -> list:
        return [each for each in channel.alerts if "add_to_cart" in each.text]

    site.sql("create table cart as select 7 as id, 'tea' as item, 0 as n; grant all on cart to public")
    async with deploy(acts_on=("cart/{item}",), creates=True):
        assert [await order(is_declined=False), await order(is_declined=True)] == [None, "UndoIncomplete"]
        await eventually(list_alerts)
        alert = list_alerts()[0]
        assert all("writes=Increment(" in each.text for each in (alert, redact_alert(alert)))
        assert await retry() == 2
    async with deploy(writes=Increment()):
        assert await retry() == 1
        assert (await order(is_declined=True), site.sql("select n from cart")) == ("Declined", [(1,)])
