"""Partial rollbacks that keep the saga open: savepoints, marks, and steps that the workflow has abandoned."""

from typing import Any

import pytest

from rescind import SagaState
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    WAIT,
    WORKER,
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
from tests.rescind.sagas import Sagas, get_undone_things, until_called
from tests.rescind.toy_world import World

task_queue = define_task_queue(**WORKER, max_cached_workflows=0)


async def test_failed_savepoint_is_undone_and_fallback_gets_new_keys(sagas: Sagas, world: World) -> None:
    """Earlier steps stay applied, and a step that changed nothing is cleared without a compensation."""
    world.things["old"], world.plan["make c"] = "wanted", ["refuse"]
    first = savepoint(step("b"), step("old"), step("a"), step("c"))
    handle = await start(sagas, world, saga(step("x"), catch(first, step("a")), COMMIT))
    assert await handle.result() == ["StepFailed (absent)"]
    assert (sorted(world.things), get_undone_things(world)) == (["a", "old", "x"], ["a", "b"])
    assert (len(world.keys["a"]), (await sagas.view(handle)).state) == (2, SagaState.SEALED)
    assert await sagas.states(handle) == ["applied", "undone", "undone", "undone", "absent", "applied"]


async def test_each_step_is_undone_once_by_the_innermost_block_that_fails(sagas: Sagas, world: World) -> None:
    inner = [savepoint(savepoint(step("a"))), catch(savepoint(step("b"), FAIL), step("c"))]
    outcome = await run(sagas, world, saga(step("x"), catch(savepoint(*inner, FAIL), ["log", "next"]), FAIL))
    assert outcome == "SagaUndone"
    assert world.log[2:] == ["make b", "unmake b", "make c", "unmake c", "unmake a", "next", "unmake x"]


async def test_rollback_to_a_mark_undoes_only_later_steps(sagas: Sagas, world: World) -> None:
    assert await run(sagas, world, saga(step("x"), ["and_back", step("b"), step("a")], COMMIT)) == []
    assert (list(world.things), get_undone_things(world)) == (["x"], ["a", "b"])


@pytest.mark.parametrize(
    ("tool", "plan", "state"),
    [
        ("MAKE_THING", {"unmake b": ["conflict"]}, "stuck"),
        ("MAKE_BLIND", {"make b": ["lose_reply"]}, "in_doubt"),
        pytest.param("TELL_WORLD", {}, "stuck", marks=pytest.mark.ci),
    ],
)
async def test_incomplete_rollback_stops_the_saga_even_if_caught(
    sagas: Sagas, world: World, tool: str, plan: dict[str, Any], state: str
) -> None:
    """No fallback runs, the commit is rejected, and the unwind does not try the step again."""
    world.plan |= plan
    first = savepoint(step("a"), step("b", tool=tool), FAIL)
    handle = await start(
        sagas, world, saga(catch(first, catch(step("c"))), COMMIT, approved=["toy.tell_world"])
    )
    failure = await sagas.failure(handle)
    assert (failure.type, failure.cause.type) == ("UndoIncomplete", "SagaRefused")
    assert (list(world.things), await sagas.states(handle)) == (["b"], ["undone", state])
    assert world.log.count("unmake b") == ("unmake b" in plan)


async def test_rollback_waits_for_its_running_steps_and_spares_other_tasks(
    sagas: Sagas, world: World
) -> None:
    """A task that outlives the savepoint starts no further step, and nothing commits inside a savepoint."""
    world.plan["make a"] = ["held"]
    late = ["spawn", catch(firm_step("a")), catch(step("late"))]
    first = catch(savepoint(late, WAIT, COMMIT), step("b"))
    handle = await start(sagas, world, saga(["gather", first, step("x")], COMMIT))
    await until_called(world, "make a")
    await sagas.until(handle, "activity_task_completed")
    await resume(handle)
    await sagas.until(handle, "activity_task_cancel_requested")
    world.release("make a")
    assert await handle.result() == ["SagaRefused"] * 2
    assert (sorted(world.things), world.log[2:]) == (["b", "x"], ["unmake a", "make b"])


@pytest.mark.ci
@pytest.mark.parametrize("held", ["make b", "unmake b"])
async def test_cancellation_undoes_the_saga_without_a_fallback(sagas: Sagas, world: World, held: str) -> None:
    world.plan[held] = ["held"]
    first = savepoint(firm_step("b"), FAIL)
    handle = await start(sagas, world, saga(step("a"), ["fall_back", first, step("c")], COMMIT))
    await until_called(world, held)
    await handle.cancel()
    world.release(held)
    await sagas.cancelled(handle)
    assert world.log == ["make a", "make b", "unmake b", "unmake a"]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("first", "fallback", "caught"),
    [
        (["timeout", firm_step("a")], [step("b")], "TimeoutError"),
        (["abandon", firm_step("a")], [], "CancelledError"),
        (["timeout", savepoint(firm_step("a"), step("late"))], [step("b")], "TimeoutError"),
    ],
    ids=["timeout", "cancelled task", "timeout around a savepoint"],
)
async def test_abandoned_step_is_undone_before_the_fallback_or_commit(
    sagas: Sagas, world: World, first: Any, fallback: list[Any], caught: str
) -> None:
    """The step takes effect after the workflow has given up on it."""
    world.plan["make a"] = ["held"]
    handle = await start(sagas, world, saga(catch(first), *fallback, COMMIT))
    await until_called(world, "make a")
    await resume(handle)
    await sagas.until(handle, "activity_task_cancel_requested")
    world.release("make a")
    assert await handle.result() == [caught]
    assert world.log == ["make a", "unmake a", *["make b"] * len(fallback)]


async def test_failed_step_that_took_effect_is_undone_or_stops_the_saga(sagas: Sagas, world: World) -> None:
    """Both steps have a result that is too large to use, and the second is irreversible."""
    world.plan |= {"make a": ["huge"], "tell b": ["huge"]}
    steps = [catch(step("a")), catch(step("b", tool="TELL_WORLD")), catch(step("c")), COMMIT]
    handle = await start(sagas, world, saga(*steps, approved=["toy.tell_world"]))
    assert await get_outcome(handle) == "UndoIncomplete"
    assert [call for call in world.log if "find" not in call] == ["make a", "unmake a", "tell b"]
