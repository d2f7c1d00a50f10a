"""A workflow that undoes a step itself, with `Saga.undo` or by calling the compensation, undoes it only once."""

from typing import Any

import pytest

from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    WAIT,
    WORKER,
    catch,
    catch_up,
    finish,
    firm_step,
    get_outcome,
    resume,
    run,
    saga,
    start,
    step,
)
from tests.rescind.sagas import Sagas, get_undone_things, until_called
from tests.rescind.toy_world import World
from tests.support.cases import one_quick

task_queue = define_task_queue(**WORKER, max_cached_workflows=0)

A, B = ["call", "a"], ["call", "b"]
COMPENSATE_A, COMPENSATE_B, UNDO_A = (
    ["compensate", "a"],
    ["compensate", "b"],
    ["undo", "add_scripted_thing#1"],
)

CASES = {
    "in the block": ([saga(A, B, UNDO_A, UNDO_A, COMPENSATE_A, COMPENSATE_B, FAIL)], "Scripted", ["a", "b"]),
    "in an except clause": (
        [catch(saga(A, B, FAIL), COMPENSATE_A, UNDO_A)],
        ["ApplicationError"],
        ["b", "a"],
    ),
    "after a keyed saga": ([catch(saga(A, FAIL, key="k"), COMPENSATE_A)], ["ApplicationError"], ["a"]),
    "in the next run": (
        [saga(A, B, ["continue_as_new", saga(UNDO_A, COMPENSATE_B, COMMIT)])],
        [],
        ["a", "b"],
    ),
    "in a child": (
        [
            saga(
                ["child", saga(A, B, COMMIT)],
                ["undo", "Scripted#1/add_scripted_thing#1"],
                COMPENSATE_B,
                COMMIT,
            )
        ],
        [],
        ["a", "b"],
    ),
    "after the commit": (
        [saga(A, B, COMMIT), COMPENSATE_B, UNDO_A, UNDO_A, ["undo", "add_scripted_thing#2"]],
        [],
        ["b", "a"],
    ),
}


@pytest.mark.parametrize(("script", "outcome", "undone"), CASES.values(), ids=CASES)
async def test_compensation_runs_once(
    sagas: Sagas, world: World, script: list[Any], outcome: Any, undone: list[str]
) -> None:
    handle = await start(sagas, world, *script)
    assert (await get_outcome(handle), get_undone_things(world), world.things) == (outcome, undone, {})


async def test_call_that_matches_no_step_is_not_taken_for_its_undo(sagas: Sagas, world: World) -> None:
    """Without declared resources it may still have undone a part of the step, which is left to an operator."""
    handle = await start(sagas, world, saga(A, COMPENSATE_B, FAIL))
    assert (await get_outcome(handle), get_undone_things(world)) == ("UndoIncomplete", ["b"])
    assert (await handle.query("rescind_report"))["beside"] == ["remove_scripted_thing"]


async def test_undo_waits_for_a_concurrent_partial_compensation(sagas: Sagas, world: World) -> None:
    """The call may undo a part of the step, after which the whole compensation would undo too much."""
    both = ["gather", ["compensate", "b", 1], catch(UNDO_A)]
    assert await run(sagas, world, saga(A, both, COMMIT)) == "UndoIncomplete"
    assert get_undone_things(world) == ["part of b"]


async def test_failed_compensation_fails_the_call_and_the_commit(sagas: Sagas, world: World) -> None:
    world.plan["unmake a"] = ["refuse"] * 9
    handle = await start(sagas, world, saga(A, catch(COMPENSATE_A, ["log", "failed"]), COMMIT))
    assert (await get_outcome(handle), await sagas.states(handle)) == ("UndoIncomplete", ["stuck"])
    assert world.log == ["make a", "unmake a", "failed"]


async def test_call_after_a_failed_undo_is_not_skipped_as_done(sagas: Sagas, world: World) -> None:
    world.plan["unmake a"] = ["refuse"] * 9
    await run(sagas, world, catch(saga(A, FAIL), catch(COMPENSATE_A, ["log", "failed"])))
    assert world.log == ["make a", "unmake a", "failed"]


async def test_failed_undo_after_the_commit_is_raised(sagas: Sagas, world: World) -> None:
    """An irreversible or unknown step is rejected, and the saga continues."""
    world.plan["unmake a"] = ["conflict"]
    steps = [step("a"), step("b", tool="TELL_WORLD"), catch(["undo", "b#1"]), catch(["undo", "c#1"]), COMMIT]
    handle = await start(sagas, world, saga(*steps, approved=["toy.tell_world"]), catch(["undo", "a#1"]))
    assert await handle.result() == ["SagaRefused", "SagaRefused", "UndoIncomplete"]
    assert await sagas.states(handle) == ["stuck", "applied"]


async def test_commit_waits_for_an_undo_in_a_handler(sagas: Sagas, world: World) -> None:
    world.plan["unmake a"] = ["held"]
    handle = await start(sagas, world, saga(A, WAIT, COMMIT))
    await sagas.until(handle, "activity_task_completed")
    await catch_up(handle)
    await handle.signal("signal", [UNDO_A])
    await until_called(world, "unmake a")
    await resume(handle)
    await catch_up(handle)
    world.release("unmake a")
    assert (await handle.result(), world.things, (await sagas.view(handle)).state) == ([], {}, "sealed")


async def test_undo_of_a_running_step_waits_for_its_effect(sagas: Sagas, world: World) -> None:
    world.plan["make a"] = ["held"]
    handle = await start(sagas, world, saga(catch(firm_step("a")), WAIT, COMMIT))
    await until_called(world, "make a")
    await handle.signal("signal", [["undo", "a#1"]])
    await sagas.until(handle, "activity_task_cancel_requested")
    world.release("make a")
    await finish(handle)
    assert (world.log, (await sagas.view(handle)).state) == (["make a", "unmake a"], "sealed")


@pytest.mark.parametrize(
    "script",
    one_quick(
        [
            [saga(A, B, COMMIT, key="k"), [*UNDO_A, "k"]],
            [saga(A, B, COMMIT, key="k"), COMPENSATE_A],
            [saga(A, B, COMMIT), UNDO_A],
            [saga(A, B, COMMIT), COMPENSATE_A],
        ]
    ),
)
async def test_report_shows_an_undo_after_the_commit(sagas: Sagas, world: World, script: list[Any]) -> None:
    await (handle := await start(sagas, world, *script)).result()
    report = await handle.query("rescind_report")
    assert ([step["state"] for step in report["steps"]], report["grades"]) == (
        ["undone", "applied"],
        ["unverified"],
    )
