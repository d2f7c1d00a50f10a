"""A cancellation undoes the saga whenever it arrives before the seal. An eviction or a bug undoes nothing."""

import logging
from typing import Any

import pytest
from temporalio.worker import Worker

from rescind import SagaState
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    COMMIT,
    DISCARDS,
    FAIL,
    WAIT,
    WORKER,
    Scripted,
    catch_up,
    finish,
    firm_step,
    get_outcome,
    resume,
    saga,
    savepoint,
    start,
    step,
)
from tests.rescind.sagas import Sagas, until, until_called
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

task_queue = define_task_queue(**WORKER | {"workflows": [Scripted, MakeThings]}, max_cached_workflows=0)


@pytest.mark.parametrize(
    ("undo", "outcome", "reported"),
    [("ok", "CancelledError", "canceled"), ("scratch", "SagaUndone", "undone")],
)
async def test_cancellation_propagates_only_after_a_clean_undo(
    sagas: Sagas, world: World, undo: Any, outcome: str, reported: str
) -> None:
    """Otherwise the saga counts as failed, and sends its notice."""
    world.plan["unmake a"] = [undo]
    handle = await start(sagas, world, saga(step("a"), WAIT, reference=world.name, on_failure=["notify"]))
    await sagas.until(handle, "activity_task_completed")
    await handle.cancel()
    assert (await get_outcome(handle), world.things) == (outcome, {})
    view = await sagas.view(handle)
    assert (view.state, view.report["outcome"]) == (SagaState.CLOSED, reported)
    assert ("notice undone" in world.log, "notice canceled" in world.log) == (undo == "scratch", False)


@pytest.mark.parametrize("tool", ["MAKE_DEDUPLICATED", pytest.param("MAKE_IN_THREAD", marks=pytest.mark.ci)])
async def test_cancelled_step_ends_before_its_undo_and_no_other_starts(
    sagas: Sagas, world: World, tool: str
) -> None:
    world.plan["make a"] = ["held"]
    handle = await start(sagas, world, saga(step("a", tool=tool), step("b"), COMMIT))
    await until_called(world, "make a")
    await handle.cancel()
    await sagas.until(handle, "activity_task_cancel_requested")
    world.release("make a")
    await sagas.cancelled(handle)
    assert (world.things, world.makes, await sagas.states(handle)) == ({}, {"a": 1}, ["undone"])


@pytest.mark.parametrize("behaviour", ["fail", "lose_reply"])
async def test_cancellation_does_not_wait_for_the_next_attempt(
    sagas: Sagas, world: World, behaviour: Any
) -> None:
    """If an earlier attempt took effect, it is found and undone."""

    async def is_backing_off() -> bool:
        pending = (await handle.describe()).raw_description.pending_activities
        return "make a" in world.log and any(each.HasField("last_failure") for each in pending)

    world.plan["make a"] = [behaviour]
    handle = await start(sagas, world, saga(step("a", backoff=600), COMMIT))
    await until(is_backing_off)
    await handle.cancel()
    await sagas.cancelled(handle)
    assert (world.things, world.log.count("make a")) == ({}, 1)


async def test_cancellation_does_not_interrupt_an_unwind(sagas: Sagas, world: World) -> None:
    world.plan["unmake b"] = ["held"]
    handle = await start(sagas, world, saga(step("a"), step("b"), FAIL))
    await until_called(world, "unmake b")
    await handle.cancel()
    await catch_up(handle)
    world.release("unmake b")
    assert (await get_outcome(handle), world.log[2:]) == ("SagaUndone", ["unmake b", "unmake a"])


@pytest.mark.parametrize(
    ("cancelled", "count"),
    [(True, 4), pytest.param(False, 12, marks=pytest.mark.ci)],
    ids=["workflow", "failure"],
)
async def test_concurrent_steps_are_cancelled_in_an_order_that_replays(
    sagas: Sagas, world: World, cancelled: bool, count: int
) -> None:
    """A task group cancels its tasks in any order."""
    calls = [f"make {number}" for number in range(count)]
    world.plan |= {call: ["held"] for call in calls}
    steps = [firm_step(str(number)) for number in range(count)]
    handle = await start(sagas, world, saga(["group", *steps, ["run", WAIT, FAIL]]))
    await until_called(world, *calls)
    await (handle.cancel() if cancelled else resume(handle))
    await sagas.until(handle, "activity_task_cancel_requested", count)
    world.release(*calls)
    assert (await get_outcome(handle), world.things) == ("CancelledError" if cancelled else "SagaUndone", {})
    events = (await handle.fetch_history()).events
    order = [event.activity_task_cancel_requested_event_attributes.scheduled_event_id for event in events]
    assert list(filter(None, order)) == sorted(filter(None, order))


async def test_eviction_undoes_nothing(sagas: Sagas, world: World, caplog: pytest.LogCaptureFixture) -> None:
    """Two waiting sagas share a cache of one."""
    sagas.task_queue = world.name
    async with Worker(sagas.client, task_queue=world.name, max_cached_workflows=1, **WORKER):
        handles = [await start(sagas, world, saga(savepoint(step(name), WAIT), COMMIT)) for name in "ab"]
        for handle in handles:
            await sagas.until(handle, "activity_task_completed")
        assert [await finish(handle) for handle in handles] == [[], []]
    assert sorted(world.log) == ["make a", "make b"]
    logged = [each for each in caplog.records if each.levelno >= logging.WARNING]
    assert [
        each.getMessage() for each in logged if any(handle.id in each.getMessage() for handle in handles)
    ] == []


async def test_bug_pauses_the_saga_until_the_code_is_fixed(sagas: Sagas, world: World) -> None:
    DISCARDS[world.name] = 1
    handle = await start(sagas, world, saga(savepoint(step("a"), ["discarded"]), step("b"), COMMIT))
    assert (await handle.result(), world.log) == ([], ["make a", "make b"])
    assert "workflow_task_failed" in await sagas.events(handle)


@pytest.mark.ci
async def test_malformed_and_unknown_signals_do_not_affect_saga(sagas: Sagas, world: World) -> None:
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"], wait=1))
    await until_called(world, "make a")
    await handle.signal("typed", {"nonsense": 1})
    await handle.signal("unheard_of", 1)
    await handle.signal("go")
    assert await handle.result() == ["a", "b"]


@pytest.mark.ci
async def test_saga_terminated_after_post_seal_bug_is_found_by_sweep(sagas: Sagas, world: World) -> None:
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], bug_after=True))
    await sagas.until(handle, "workflow_task_failed")
    await handle.terminate()
    view = await sagas.view(handle)
    assert (view.state, list(world.things)) == (SagaState.SEALED, ["a"])
    namespace = view.id.partition("/")[0]
    assert view.id in [each.saga for each in await sagas.ledger.sweep(namespace, limit=10_000)]
