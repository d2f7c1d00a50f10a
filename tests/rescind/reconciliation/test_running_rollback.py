"""A reconciliation that starts while its saga's workflow is still undoing the earlier steps."""

from datetime import timedelta

import pytest

from rescind._core.protocol._system_workflows import REFRESH_SIGNAL
from rescind.reconciliation import Pace, ensure_reconciliation
from tests.rescind.reconciliation.driver import A, B, ReconciliationDriver
from tests.rescind.recovery.staged import LONG
from tests.rescind.sagas import Handle, until, until_called
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

C = "make_thing#3"


@pytest.fixture(scope="module")
def pace() -> Pace:
    """A retry is always due, and a reminder never."""
    return Pace(alerts=(LONG,), retries=(), retry_every=timedelta(milliseconds=100))


@pytest.fixture(scope="module")
def failing_channels() -> list:
    return []


async def start_slow_rollback(desk: ReconciliationDriver, world: World, things: list[str]) -> Handle:
    """Wait for the alert about the last thing, while the undo of the one before it is held."""
    held = f"unmake {things[-2]}"
    world.plan[held] = ["held"]
    handle = await desk.start(MakeThings.run, Plan(world=world.name, things=things, fail=True))
    await until_called(world, held)
    await ensure_reconciliation(desk.client, desk.saga(handle))
    await desk.alerts(handle, 1)
    return handle


async def until_asleep_again(reconciliation: Handle) -> None:
    """Wake the reconciliation, and wait until it has done what is due."""

    async def count_timers() -> int:
        history = await reconciliation.fetch_history()
        return sum(event.HasField("timer_started_event_attributes") for event in history.events)

    async def has_new_timer() -> bool:
        return await count_timers() > before

    before = await count_timers()
    await reconciliation.signal(REFRESH_SIGNAL)
    await until(has_new_timer)


async def test_stuck_step_is_alerted_during_the_rollback_but_retried_after_it(desk, world) -> None:
    """A retry could overlap the undo of an earlier step that rewrites the same record."""
    world.plan["unmake b"] = ["fail"] * 9999
    handle = await start_slow_rollback(desk, world, ["a", "b"])
    await until_asleep_again(desk.reconciliation(handle))
    assert "unmake b" not in world.log[world.log.index("unmake a") :]

    world.plan["unmake b"] = []
    world.release("unmake a")

    assert (await desk.failure(handle)).type == "UndoIncomplete"
    assert list((await desk.wait_until_closed(handle)).closed) == [B]
    alert, all_clear = await desk.alerts(handle, 2)
    assert (alert.number, all_clear.number, world.things) == (1, 0, {})
    assert alert.error


async def test_step_that_gets_stuck_later_joins_the_incident(desk, world) -> None:
    world.plan |= {"unmake a": ["conflict"], "unmake c": ["conflict"]}
    handle = await start_slow_rollback(desk, world, ["a", "b", "c"])
    await desk.send_action(handle, "waive", C, note="they keep it")
    await until_asleep_again(desk.reconciliation(handle))

    world.release("unmake b")

    assert (await desk.failure(handle)).type == "UndoIncomplete"
    first, second = await desk.alerts(handle, 2)
    assert [(alert.number, alert.effects[0].step) for alert in (first, second)] == [(1, C), (2, A)]
    await desk.send_action(handle, "waive", A, note="they keep it")
    assert (await desk.alerts(handle, 3))[-1].is_all_clear
    assert list(world.things) == ["a", "c"]
