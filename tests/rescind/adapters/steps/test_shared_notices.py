"""The first case of a shared notice is sent at once, and the others in a daily digest."""

from datetime import timedelta

import psycopg
import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga
from rescind._core.worker.coordination._shared_notices import send_due_digest
from tests.rescind.adapters.steps.app import BODIES, App, RunBody, call, get_outcome
from tests.rescind.adapters.steps.books import Books, declare_charge, declare_payout
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import eventually


@pytest.fixture
async def app(stack_environment, ledger_dsn):
    """A namespace has one digest, and all workflows of these tests have one type."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    return App(address, await new_namespace(address, "digest"), ledger_dsn)


@activity.defn
async def read_stock() -> None:
    pass


def fail_after(make_call, **options):
    async def run():
        async with Saga(**options):
            await call(Books.charge, "17")
            await make_call()
            raise ApplicationError("the invoice could not be written")

    return run


async def sweep_next_day(app, admin_dsn):
    """Move the cases back by a day, and send the digest twice, as two sweeps would."""
    [plugin] = app.client.config()["plugins"]
    await send_due_digest(app.client, plugin._runtime)
    with psycopg.connect(admin_dsn) as connection:
        connection.execute(
            "update rescind.notice_case set at = at - %s where namespace = %s",
            [timedelta(days=1, minutes=2), plugin._runtime.namespace_id],
        )
    for _ in range(2):
        await send_due_digest(app.client, plugin._runtime)


async def test_later_cases_are_named_in_one_low_digest(app, stack_environment):
    books = Books()
    declare_charge()
    async with books.serve(app, read_stock):
        orders = []
        for _ in range(3):
            orders.append(await app.start(fail_after(lambda: call(read_stock))))
            await get_outcome(orders[-1])
        await eventually(lambda: books.pager.alerts)
        await sweep_next_day(app, stack_environment["RESCIND_LEDGER_ADMIN_DSN"])
        await eventually(lambda: len(books.pager.alerts) > 1)
    first, digest = books.pager.alerts
    assert (first.reference, digest.is_digest, digest.severity) == (orders[0].id, True, "low")
    assert [order.id in digest.text for order in orders] == [False, True, True]
    assert "read_only_calls" in digest.text
    assert digest.incident_key == digest.key


async def ship():
    async with Saga(approved=[Books.pay_out]) as saga:
        await call(Books.pay_out, "carrier")
        await saga.commit(final=True)


async def only_read():
    await call(read_stock)


@pytest.mark.parametrize(
    ("child", "options", "alerted"),
    [(ship, {}, [0, 1]), (only_read, {}, [0]), (ship, {"undoable_only": False}, [])],
    ids=["it keeps a write", "it only reads", "it is accepted"],
)
async def test_rollback_past_a_child_alerts_each_time_only_if_its_saga_keeps_a_write(
    app, child, options, alerted
):
    async def run_child():
        BODIES[name := f"child-of-{workflow.info().workflow_id}"] = child
        await workflow.execute_child_workflow(RunBody.run, id=name)

    books, orders = Books(), []
    declare_charge()
    declare_payout()
    async with books.serve(app, read_stock):
        for _ in range(2):
            orders.append(await app.start(fail_after(run_child, **options)))
            await get_outcome(orders[-1])
        # Alerts leave in order, so a missing one would have arrived before this.
        await app.run(fail_after(lambda: call(read_stock)))
        await eventually(lambda: len(books.pager.alerts) > len(alerted))
    assert [number for number, order in enumerate(orders) if books.pager.was_alerted(order)] == alerted
