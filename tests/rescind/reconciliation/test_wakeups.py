"""A change wakes the workflow that waits past its pivot, and its reconciliation. Their polls are only a fallback."""

import pytest

from rescind._core.ledger._waiters import WaitingSagas
from rescind._core.protocol._operator_input import Identity
from tests.rescind.namespaces import define_task_queue
from tests.rescind.reconciliation.test_pivot import BILL, decide, order
from tests.rescind.saga.scripted import COMMIT, FAIL, WORKER, get_outcome, start
from tests.rescind.sagas import until

pytestmark = pytest.mark.ci

task_queue = define_task_queue(**WORKER)


@pytest.fixture
def old_waits(monkeypatch):
    """Makes every wait a week old, so that no poll comes during the test."""
    register = WaitingSagas.register

    async def register_as_old(*arguments):
        return await register(*arguments) + 7 * 86_400

    monkeypatch.setattr(WaitingSagas, "register", register_as_old)


async def read_poll_interval(handle):
    """Wait until the workflow is between two polls, and return their interval in seconds."""
    found = []

    async def is_backing_off():
        pending = (await handle.describe()).raw_description.pending_activities
        found[:] = (
            each.next_attempt_schedule_time.seconds - each.last_attempt_complete_time.seconds
            for each in pending
            if each.activity_id.endswith("/decision") and each.HasField("next_attempt_schedule_time")
        )
        return bool(found)

    await until(is_backing_off)
    return found[0]


@pytest.mark.usefixtures("old_waits")
@pytest.mark.parametrize("is_reset", [False, True])
async def test_decision_wakes_a_workflow_that_polls_hourly(desk, world, is_reset):
    world.plan["make ship"] = ["lose_reply"]
    latest = handle = await start(desk, world, order(BILL, COMMIT))
    await desk.alerts(handle, 1)
    if is_reset:
        latest = await desk.reset(handle, before_activity=1)
    assert await read_poll_interval(latest) == pytest.approx(3600, abs=2)

    await desk.send_action(handle, "confirm", "ship#1", result={"name": "ship"})
    assert (await get_outcome(latest), list(world.things)) == ([], ["hold", "ship", "bill"])


@pytest.mark.usefixtures("old_waits")
@pytest.mark.parametrize("end", ["approve", "keep"])
async def test_decision_elsewhere_wakes_the_reconciliation_for_its_all_clear(desk, world, end):
    world.plan["make bill"] = ["refuse"]
    handle = await start(desk, world, order(BILL if end == "approve" else FAIL, COMMIT))
    await desk.alerts(handle, 1)
    if end == "approve":
        await decide(handle, end, "bill#1")
    else:  # only in the ledger, which signals nobody
        view = await desk.view(handle)
        await desk.ledger.keep(
            view.id, who=Identity(name="anna"), note="why", tools=[row.tool for row in view.effects]
        )

    await desk.wait_until_closed(handle)
    assert [alert.total for alert in await desk.alerts(handle, 2)] == [1, 0]


@pytest.mark.usefixtures("old_waits")
@pytest.mark.parametrize("fault", [{"make bill": ["refuse"]}, {"make ship": ["lose_reply"]}], ids=str)
async def test_takeover_ends_the_wait(desk, world, fault):
    world.plan |= {call: [*behaviours] for call, behaviours in fault.items()}
    handle = await start(desk, world, order(BILL, COMMIT))
    await read_poll_interval(handle)
    await desk.ledger.claim((await desk.view(handle)).id, 0, "undo", requester=Identity(name="anna"))
    assert (await get_outcome(handle), "bill" in world.things) == ("SagaTakenOver", False)


async def test_poll_continues_a_workflow_that_nobody_wakes(desk, world, monkeypatch):
    async def take_nobody(*_):
        return []

    monkeypatch.setattr(WaitingSagas, "take", take_nobody)
    world.plan["make bill"] = ["refuse"]
    handle = await start(desk, world, order(BILL, COMMIT))
    await read_poll_interval(handle)
    await desk.send_action(handle, "confirm", "bill#1", result={"name": "by hand"})
    assert await get_outcome(handle) == []
