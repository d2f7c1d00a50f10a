"""Reminders and automatic retries. Both are always about to be due, and the tests wait for what they cause."""

from datetime import timedelta

import pytest

from rescind import Outcome, RecordState
from rescind.reconciliation import Pace, ensure_reconciliation
from tests.rescind.alerts.pager import BrokenChannel, SlowChannel
from tests.rescind.reconciliation.driver import A, B, ReconciliationDriver
from tests.rescind.recovery.staged import open_stage
from tests.rescind.sagas import eventually
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

ALWAYS = ["fail"] * 9999


@pytest.fixture(scope="module")
def pace() -> Pace:
    return Pace(
        alerts=(), alert_every=timedelta(seconds=1), retries=(), retry_every=timedelta(milliseconds=200)
    )


@pytest.fixture(scope="module")
def failing_channels() -> list:
    """One channel has given up on the first alert, and another is still retrying it."""
    return [BrokenChannel(), SlowChannel()]


async def test_failed_undo_is_retried_after_its_lookup_but_a_conflict_is_not(
    desk: ReconciliationDriver, world: World
) -> None:
    handle = await desk.leave_unresolved(world, a=["conflict"], b=["fail"] * 4)

    await eventually(lambda: "b" not in world.things)
    await desk.send_action(handle, "waive", A, note="they keep it")

    assert (await desk.wait_until_closed(handle)).closed[B].startswith("undone;")
    failed = ["find b", "unmake b", "find b"]  # the second lookup shows whether the retry stopped halfway
    assert world.log[-6:] == ["unmake a", *failed, "find b", "unmake b"]
    assert (world.log.count("unmake a"), world.log.count("unmake b")) == (1, 5)


async def test_reopened_step_waits_while_another_is_retried(desk: ReconciliationDriver, world: World) -> None:
    """The operator may have undone it by hand, and reopened it only to check."""
    handle = await desk.leave_unresolved(world, a=[*ALWAYS], b=[*ALWAYS])
    await desk.send_action(handle, "waive", B, note="they keep it")
    world.plan["unmake b"] = []

    await desk.send_action(handle, "reopen", B, note="was that the right order?")
    retries = world.log.count("unmake a")
    await eventually(lambda: world.log.count("unmake a") >= retries + 3)

    assert "b" in world.things
    await desk.send_action(handle, "retry", B)
    assert list(world.things) == ["a"]
    await desk.send_action(handle, "waive", A, note="they keep it")


async def test_reminders_follow_although_one_channel_is_broken(
    desk: ReconciliationDriver, world: World
) -> None:
    handle = await desk.leave_unresolved(world, b=["conflict"])

    first, second, *_ = await desk.alerts(handle, 2)

    assert 1 == first.number < second.number
    assert first.key != second.key
    assert "not delivered to broken" in await desk.details(handle)
    await desk.send_action(handle, "waive", B, note="they keep it")
    await desk.wait_until_closed(handle)
    assert (await desk.alerts(handle, 3))[-1].number == 0


async def test_step_in_doubt_is_undone_only_once_its_lookup_finds_it(
    desk: ReconciliationDriver, world, ledger_dsn
) -> None:
    world.plan["find thing-1"] = ["fail"]
    async with open_stage(desk.client, ledger_dsn, world) as stage:
        saga = await stage.add("in_doubt", "unwinding", "gone", queue=desk.task_queue)

        await (await ensure_reconciliation(desk.client, saga.name)).result()

        assert await stage.read(saga) == "closed 0: undone"
    assert (world.things, world.log[:3]) == ({}, ["find thing-1", "find thing-1", "unmake thing-1"])


async def test_effect_that_was_removed_by_hand_is_not_compensated(
    desk: ReconciliationDriver, world: World
) -> None:
    handle = await desk.leave_unresolved(world, b=[*ALWAYS])
    del world.things["b"]

    await desk.wait_until_closed(handle)

    restoration = (await desk.view(handle)).effects[1].restoration
    assert restoration == {
        "grade": "nothing",
        "detail": "the lookup no longer finds the effect, but Rescind did not undo it",
    }
    assert (await desk.read_ledger_report(handle)).outcome is Outcome.UNDONE


async def test_conflict_that_turns_into_a_failure_is_then_retried(
    desk: ReconciliationDriver, world: World
) -> None:
    handle = await desk.leave_unresolved(world, b=["conflict", *ALWAYS])
    assert (await desk.send_action(handle, "retry", B)).state is RecordState.STUCK
    world.plan["unmake b"] = []

    await desk.wait_until_closed(handle)

    assert world.things == {}
