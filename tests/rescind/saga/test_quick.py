"""Quick steps run as local activities in the workflow task, which Temporal may discard and repeat."""

import asyncio
from datetime import timedelta
from typing import Any
from unittest.mock import AsyncMock

import pytest
from temporalio import workflow
from temporalio.worker import Replayer, Worker

from rescind import RescindPlugin, get_saga_report
from rescind._core._timings import TIMINGS
from rescind._core.saga import _local_activities
from tests.rescind import toy_world
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    COMMIT,
    DISCARDS,
    FAIL,
    FINAL_COMMIT,
    WORKER,
    Script,
    Scripted,
    ScriptedWithoutHandlers,
    catch,
    firm_step,
    get_outcome,
    resume,
    run,
    saga,
    savepoint,
    start,
    step,
)
from tests.rescind.sagas import Handle, Sagas, hold_ledger_call, until_called
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client

client = define_client(TOOLS, operations=False, quick_steps=True)
task_queue = define_task_queue(**WORKER, max_cached_workflows=100)

ONE_TASK = {"task_timeout": timedelta(minutes=2)}
"""Keeps the SDK from ending a slow workflow task early."""


@pytest.fixture(autouse=True)
def long_workflow_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the saga from ending a slow workflow task early."""
    monkeypatch.setattr(TIMINGS, "max_workflow_task_seconds", 120)


async def list_regular_activities(handle: Handle) -> list[str]:
    events = (await handle.fetch_history()).events
    return list(
        filter(None, (event.activity_task_scheduled_event_attributes.activity_id for event in events))
    )


async def test_only_the_seal_and_the_step_after_a_failure_are_regular_activities(
    sagas: Sagas, world: World
) -> None:
    """Both must wait until the history has what came before. A failed step might succeed in a repeated task."""
    world.plan["make b"] = ["refuse"]
    handle = await start(
        sagas, world, saga(step("a"), catch(step("b")), step("c"), step("d"), COMMIT), **ONE_TASK
    )
    await handle.result()
    assert (list(world.things), await list_regular_activities(handle)) == (["a", "c", "d"], ["c#1", "seal"])


async def test_final_commit_needs_one_regular_activity(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(step("a"), FINAL_COMMIT), **ONE_TASK)
    await handle.result()
    assert (await list_regular_activities(handle), (await sagas.view(handle)).state) == (
        ["seal"],
        "committed",
    )


async def test_each_rollback_begins_with_a_regular_activity(sagas: Sagas, world: World) -> None:
    """A repeated task must not return the result of a step that has been undone."""
    first = catch(savepoint(step("b"), step("c"), FAIL))
    handle = await start(sagas, world, saga(step("a"), first, FAIL), **ONE_TASK)
    assert (await get_outcome(handle), world.log[3:]) == ("SagaUndone", ["unmake c", "unmake b", "unmake a"])
    assert await list_regular_activities(handle) == ["c#1/undo", "unwind"]


@pytest.mark.ci
async def test_quick_steps_and_undos_are_retried(sagas: Sagas, world: World) -> None:
    world.plan |= {"make b": ["lose_reply"], "unmake a": ["fail", "lose_reply"]}
    report = await sagas.report(await start(sagas, world, saga(["group", step("a"), step("b")], FAIL)))
    assert [each.state for each in report.steps] == ["undone", "undone"]
    assert (world.things, world.makes) == ({}, {"a": 1, "b": 1})


async def test_repeated_task_repeats_no_step_and_commits_only_its_own_branch(
    sagas: Sagas, world: World
) -> None:
    DISCARDS[world.name] = 1
    assert (
        await run(sagas, world, saga(step("a"), ["discarded", step("b")], step("c"), COMMIT), **ONE_TASK)
        == []
    )
    assert world.log == ["make a", "make b", "make c", "unmake b"]


async def test_repeated_task_with_another_request_undoes_the_first(sagas: Sagas, world: World) -> None:
    DISCARDS[world.name] = 1
    script = saga(["discarded", step("a")], step("b", name="a"), COMMIT)
    assert (await run(sagas, world, script, **ONE_TASK), world.log) == ("SagaUndone", ["make a", "unmake a"])


@pytest.mark.ci
async def test_signal_during_quick_steps_does_not_fail_workflow_task(sagas: Sagas, world: World) -> None:
    """The task that ran the steps does not close the workflow, so the server has no reason to discard it."""
    world.plan["make a"] = ["held"]
    handle = await start(sagas, world, saga(step("a"), COMMIT), **ONE_TASK)
    await until_called(world, "make a")
    await resume(handle)
    world.release("make a")
    assert (await handle.result(), world.log) == ([], ["make a"])
    assert "workflow_task_failed" not in await sagas.events(handle)


@pytest.mark.parametrize(
    "then", [step("b", tool="TELL_WORLD"), FINAL_COMMIT], ids=["irreversible step", "final commit"]
)
async def test_cancellation_during_quick_steps_arrives_before_a_point_of_no_return(
    sagas: Sagas, world: World, then: Any
) -> None:
    world.plan["make a"] = ["held"]
    handle = await start(sagas, world, saga(step("a"), then, approved=["toy.tell_world"]), **ONE_TASK)
    await until_called(world, "make a")
    await handle.cancel()
    world.release("make a")
    await sagas.cancelled(handle)
    assert world.log == ["make a", "unmake a"]


async def test_cancellation_during_quick_steps_arrives_before_the_work_that_follows_the_block(
    sagas: Sagas, world: World
) -> None:
    world.plan["make a"] = ["held"]
    handle = await start(sagas, world, saga(step("a"), FINAL_COMMIT), ["log", "shipped"], **ONE_TASK)
    await until_called(world, "make a")
    await handle.cancel()
    world.release("make a")
    await sagas.cancelled(handle)
    assert world.log == ["make a", "unmake a"]


async def cancel_during_long_task(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch, script: Any
) -> Handle:
    """Cancel the workflow during the quick step `a`, which uses up its workflow task's time."""
    monkeypatch.setattr(TIMINGS, "max_workflow_task_seconds", 0)
    world.plan["make a"] = ["held"]
    handle = await start(sagas, world, script, **ONE_TASK)
    await until_called(world, "make a")
    await handle.cancel()
    world.release("make a")
    await get_outcome(handle)
    return handle


@pytest.mark.ci
async def test_reversible_step_ends_a_long_task_without_a_timer(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(TIMINGS, "max_workflow_task_seconds", 0)
    handle = await start(sagas, world, saga(*map(step, "abcde"), COMMIT), **ONE_TASK)
    await handle.result()
    assert await list_regular_activities(handle) == ["b#1", "d#1", "seal"]
    assert "timer_started" not in await sagas.events(handle)


@pytest.mark.ci
@pytest.mark.parametrize(
    "then",
    [step("c"), ["log", "c"], ["child", saga(step("c"), COMMIT)], FINAL_COMMIT],
    ids=["step", "plain activity", "child saga", "final commit"],
)
async def test_cancellation_during_a_long_task_undoes_the_next_step_and_stops_what_follows(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch, then: Any
) -> None:
    """The cancellation races with the start of `b`."""
    handle = await cancel_during_long_task(sagas, world, monkeypatch, saga(step("a"), firm_step("b"), then))
    await sagas.cancelled(handle)
    assert world.log in (["make a", "make b", "unmake b", "unmake a"], ["make a", "unmake a"])
    assert "timer_started" not in await sagas.events(handle)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("then", "options"),
    [
        (step("b", tool="TELL_WORLD"), {"approved": ["toy.tell_world"]}),
        (step("b", tool="TELL_WORLD"), {"approved": ["toy.tell_world"], "pivot": "TELL_WORLD"}),
        (firm_step("b"), {"pivot": "MAKE_DEDUPLICATED"}),
        (step("b", ask=True), {}),
        (step("b", tool="MAKE_PERMANENT"), {}),
    ],
    ids=["irreversible", "irreversible pivot", "reversible pivot", "needs approval", "permanent"],
)
async def test_cancellation_during_a_long_task_arrives_before_a_step_that_a_rollback_would_not_undo(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch, then: Any, options: dict[str, Any]
) -> None:
    permanent = toy_world.MAKE_THING.model_copy(update={"stands_if": ("name", "b")})
    monkeypatch.setattr(toy_world, "MAKE_PERMANENT", permanent, raising=False)
    handle = await cancel_during_long_task(sagas, world, monkeypatch, saga(step("a"), then, **options))
    await sagas.cancelled(handle)
    assert (world.log, await list_regular_activities(handle)) == (["make a", "unmake a"], ["unwind"])


@pytest.mark.ci
async def test_cancellation_during_a_long_task_stops_all_but_one_of_the_concurrent_steps(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = saga(step("a"), ["gather", *map(firm_step, "bcd")])
    handle = await cancel_during_long_task(sagas, world, monkeypatch, script)
    await sagas.cancelled(handle)
    assert (world.things, set(world.makes) - {"b"}) == ({}, {"a"})


async def test_result_of_the_step_that_ended_a_task_does_not_hide_a_siblings_local_activity(
    monkeypatch,
) -> None:
    """The sibling's timer and that result can arrive in one task. A later irreversible step still needs its timer."""
    monkeypatch.setattr(TIMINGS, "max_workflow_task_seconds", -1)
    monkeypatch.setattr(_local_activities, "can_end_task_with_step", lambda **_: True)
    monkeypatch.setattr(workflow, "sleep", timer := AsyncMock())
    policy, regular = _local_activities.LocalActivityPolicy(), asyncio.Event()

    await policy.await_activity(asyncio.sleep(0), name="a", local=True)
    await policy.yield_workflow_task(force=False, can_roll_back=True)
    ending = asyncio.create_task(policy.await_activity(regular.wait(), name="b", local=False))
    await asyncio.sleep(0)
    await policy.yield_workflow_task(force=False, can_roll_back=True)
    await policy.await_activity(asyncio.sleep(0), name="c", local=True)
    regular.set()
    await ending
    await policy.yield_workflow_task(force=True)
    assert timer.await_count == 2


@pytest.mark.ci
async def test_cancellation_during_a_long_task_past_the_pivot_arrives_before_the_next_step(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = saga(
        step("p", tool="TELL_WORLD"), step("a"), step("b"), pivot="TELL_WORLD", approved=["toy.tell_world"]
    )
    handle = await cancel_during_long_task(sagas, world, monkeypatch, script)
    assert list(world.things) == ["p", "a"]
    assert "b#1" not in await list_regular_activities(handle)


async def test_quick_steps_use_regular_activities_without_workflow_cache(sagas: Sagas, world: World) -> None:
    """The SDK can drop the local activities of such a worker."""
    sagas.task_queue = world.name
    async with Worker(sagas.client, task_queue=world.name, max_cached_workflows=0, **WORKER):
        handle = await start(sagas, world, saga(step("a"), COMMIT))
        await handle.result()
    assert await list_regular_activities(handle) == ["a#1", "seal"]


@pytest.mark.ci
@pytest.mark.parametrize("key", [None, "order"])
async def test_reset_of_an_undone_saga_closes_despite_concurrent_quick_steps(
    sagas: Sagas, world: World, key
) -> None:
    """The first step to be rejected fails the workflow while the others are still running."""
    script = saga(["gather", *map(step, "abcdefghijkl")], FAIL, key=key)
    await get_outcome(handle := await start(sagas, world, script))
    calls = list(world.log)
    reset = await sagas.reset_to(handle, 4)
    assert (await get_outcome(reset), world.log) == ("SagaTakenOver", calls)
    replayer = Replayer(workflows=[Scripted], plugins=[RescindPlugin(TOOLS, ledger="dbname=never_opened")])
    await replayer.replay_workflow(await reset.fetch_history())


@pytest.mark.parametrize("key", [None, "k"])
async def test_cancellation_that_discards_the_task_of_a_local_commit_comes_too_late(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch, key: str | None
) -> None:
    reached, released = hold_ledger_call(monkeypatch, "promote")
    script = Script(world=world.name, instructions=[saga(step("a"), ["commit", True], key=key)])
    handle = await sagas.start(ScriptedWithoutHandlers.run, script)
    await reached.wait()
    await handle.cancel()
    released.set()
    await handle.result()
    assert "workflow_task_failed" in await sagas.events(handle)
    assert (world.log, (await get_saga_report(handle, key=key)).status) == (["make a"], "done")
