"""A call that the workflow has cancelled is settled and undone, and the saga can still commit."""

from typing import Any

import pytest

from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    WAIT,
    WORKER,
    firm_step,
    resume,
    run,
    saga,
    savepoint,
    start,
    step,
)
from tests.rescind.sagas import Sagas, until_called
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

task_queue = define_task_queue(**WORKER, max_cached_workflows=0)

CANCEL, CALL = ["cancel"], ["call", "loser"]
CONTINUE = ["continue_as_new", saga(COMMIT)]
NEXT, UNDO = ["run", step("next"), COMMIT], ["undo", "add_scripted_thing#1"]
CI = pytest.mark.ci


@pytest.mark.parametrize(
    ("loser", "then"),
    [
        pytest.param(["start_call", "loser"], COMMIT, id="handle"),
        pytest.param(["spawn", ["group", CALL]], COMMIT, id="nested"),
        pytest.param(["spawn", firm_step("loser")], COMMIT, id="tool", marks=CI),
        pytest.param(["spawn", savepoint(CALL)], COMMIT, id="savepoint", marks=CI),
        pytest.param(["spawn", ["child", saga(CALL, COMMIT)]], COMMIT, id="child", marks=CI),
        pytest.param(["spawn", CALL], NEXT, id="next-step"),
        pytest.param(["spawn", ["group", ["wait_for", CALL]]], NEXT, id="nested-next-step", marks=CI),
        pytest.param(["spawn", ["group", CALL]], ["run", UNDO, CONTINUE], id="undo-and-continue"),
    ],
)
async def test_loser_that_takes_effect_is_undone_before_the_saga_continues(
    sagas: Sagas, world: World, loser: Any, then: Any
) -> None:
    world.plan["make loser"] = ["held"]
    handle = await start(sagas, world, saga(step("winner"), loser, WAIT, CANCEL, then))
    await until_called(world, "make loser")
    await resume(handle)
    is_child = "child" in str(loser)
    cancelled = sagas.client.get_workflow_handle(f"{handle.id}/Scripted#1") if is_child else handle
    await sagas.until(cancelled, "activity_task_cancel_requested")
    world.release("make loser")
    assert await handle.result() == []
    calls = [call for call in world.log if "make" in call]
    assert calls[:3] == ["make winner", "make loser", "unmake loser"]
    assert set(world.things) - {"next"} == {"winner"}


@pytest.mark.release
@pytest.mark.parametrize("then", [COMMIT, NEXT], ids=["commit", "next-step"])
@pytest.mark.parametrize(
    "body", [["unserved"], ["catch", ["unserved"], ["call", "cleanup"], FAIL]], ids=["activity", "cleanup"]
)
async def test_cancelled_savepoint_is_rolled_back_before_the_saga_continues(
    sagas: Sagas, world: World, body: Any, then: Any
) -> None:
    await run(sagas, world, saga(["spawn", savepoint(CALL, ["set"], body)], WAIT, ["log", "-"], CANCEL, then))
    calls = [call for call in world.log if "make" in call]
    assert calls[-1] == ("make next" if then is NEXT else "unmake loser")
    assert list(world.things) == ["next"] * (then is NEXT)


async def test_next_step_waits_for_the_compensation_that_a_cancelled_task_calls(
    sagas: Sagas, world: World
) -> None:
    loser = ["spawn", CALL, ["set"], ["catch", ["wait", "never"], ["compensate", "loser"]]]
    await run(sagas, world, saga(loser, WAIT, CANCEL, NEXT))
    assert [call for call in world.log if "make" in call] == ["make loser", "unmake loser", "make next"]


async def test_savepoint_that_ignores_its_cancellation_can_wait_for_the_next_step(
    sagas: Sagas, world: World
) -> None:
    ignore = savepoint(["catch", ["wait", "never"], WAIT], ["set", "left"])
    script = saga(["spawn", ignore], ["idle", 1], CANCEL, step("next"), ["set"], ["wait", "left"], COMMIT)
    assert (await run(sagas, world, script), list(world.things)) == (["CancelledError"], ["next"])


@pytest.mark.release
@pytest.mark.parametrize("iterations", range(7))
async def test_continue_as_new_is_refused_instead_of_waiting_for_a_cancelled_call(
    sagas: Sagas, world: World, iterations: int
) -> None:
    """Signals that arrived during the wait would be lost."""
    script = saga(
        ["spawn", CALL], ["after_result", iterations], ["cancel", COMMIT], ["catch", CONTINUE], COMMIT
    )
    outcome = (await run(sagas, world, script), list(world.things))
    assert outcome in ((["SagaRefused"], []), (["too late", "SagaRefused"], ["loser"]))


@pytest.mark.parametrize("iterations", range(7))
@pytest.mark.parametrize("loser", [["start_call", "loser"], ["spawn", CALL]], ids=["handle", "task"])
async def test_call_cancelled_as_its_result_arrives_stays_only_if_cancel_returned_false(
    sagas: Sagas, world: World, loser: Any, iterations: int
) -> None:
    outcome = await run(sagas, world, saga(loser, ["after_result", iterations], CANCEL, COMMIT))
    assert (outcome, list(world.things)) in (([], []), (["too late"], ["loser"]))


@pytest.mark.release
@pytest.mark.parametrize("iterations", range(5))
@pytest.mark.parametrize(
    "loser", [CALL, ["child", saga(CALL, COMMIT)], ["part", CALL]], ids=["call", "child", "part"]
)
async def test_call_cancelled_as_it_starts_leaves_nothing(
    sagas: Sagas, world: World, loser: Any, iterations: int
) -> None:
    script = saga(step("winner"), ["spawn", loser], ["idle", iterations], CANCEL, COMMIT)
    assert (await run(sagas, world, script), list(world.things)) == ([], ["winner"])
