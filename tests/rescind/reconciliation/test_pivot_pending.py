"""A payment that is still pending when its retries end, as the pivot and after it."""

from datetime import timedelta

import pytest

from rescind._core._timings import TIMINGS
from tests.rescind.namespaces import define_task_queue
from tests.rescind.reconciliation.test_pivot import BILL, HOLD, decide, get_status, order, sweep
from tests.rescind.saga.scripted import COMMIT, WORKER, get_outcome, saga, start, step
from tests.rescind.sagas import get_undone_things, until

pytestmark = pytest.mark.ci

task_queue = define_task_queue(**WORKER)

AS_PIVOT, AFTER_PIVOT = saga(HOLD, step("pay"), BILL, COMMIT, pivot="MAKE_THING"), order(step("pay"), COMMIT)


async def start_pending(desk, world, script):
    world.plan |= {"make pay": ["lose_reply", "fail", "fail"], "find pay": ["half_way"] * 10_000}
    handle = await start(desk, world, script)

    async def is_listed() -> bool:
        return world.was_made("pay") and await get_status(desk, handle) == "needs_a_person"

    await until(is_listed)
    return handle


@pytest.mark.parametrize("is_paid", [True, False])
async def test_pending_pivot_follows_its_lookup_without_an_alert(desk, world, is_paid):
    handle = await start_pending(desk, world, AS_PIVOT)
    world.plan["find pay"] = ["lose_reply", "fail"]  # neither an outage nor "unknown" is a decline
    if not is_paid:
        world.take_away("pay")
    expected = ([], ["hold", "pay", "bill"]) if is_paid else ("SagaUndone", [])
    assert (await get_outcome(handle), list(world.things)) == expected
    await desk.wait_until_closed(handle)
    assert (await desk.alerts(handle, 0), "unmake pay" in world.log) == ([], False)


@pytest.mark.release
@pytest.mark.parametrize("script", [AS_PIVOT, AFTER_PIVOT], ids=["pivot", "later"])
async def test_payment_that_settles_clears_its_alert(desk, world, monkeypatch, script):
    monkeypatch.setattr(TIMINGS, "pending_alert_delay", timedelta(seconds=1))
    handle = await start_pending(desk, world, script)
    await desk.alerts(handle, 1)
    world.plan["find pay"] = []
    assert (await get_outcome(handle), world.makes["pay"], get_undone_things(world)) == ([], 1, [])
    await desk.wait_until_closed(handle)
    assert (await desk.alerts(handle, 2))[-1].total == 0


@pytest.mark.release
@pytest.mark.parametrize("is_paid", [True, False])
async def test_approval_calls_a_pending_step_only_if_it_has_not_settled(desk, world, monkeypatch, is_paid):
    monkeypatch.setattr(TIMINGS, "in_flight_poll_seconds", 600)
    handle = await start_pending(desk, world, AFTER_PIVOT)
    await desk.alerts(handle, 1)
    world.plan["find pay"] = ["lose_reply", "fail"] if is_paid else ["half_way"]
    monkeypatch.undo()
    await decide(handle, "approve", "pay#1")
    assert await get_outcome(handle) == []
    assert (world.makes["pay"], get_undone_things(world)) == ((1, []) if is_paid else (2, ["pay"]))


@pytest.mark.release
@pytest.mark.parametrize(("end", "is_paid"), [("terminate", False), ("cancel", False), ("terminate", True)])
async def test_pending_pivot_is_looked_up_after_its_workflow_has_stopped(desk, world, end, is_paid):
    handle = await start_pending(desk, world, AS_PIVOT)
    await getattr(handle, end)()
    await get_outcome(handle)
    await sweep(desk)
    if not is_paid:
        world.take_away("pay")
    world.plan["find pay"] = []

    async def has_ended() -> bool:
        await sweep(desk)
        return await get_status(desk, handle) == ("stalled" if is_paid else "undone")

    await until(has_ended)
    assert (bool(await desk.alerts(handle, is_paid)), list(world.things)) == (
        is_paid,
        ["hold", "pay"] * is_paid,
    )
