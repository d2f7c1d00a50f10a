"""A call that the workflow has cancelled is settled and undone, and the saga can still commit."""

from typing import Any

import pytest

from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    COMMIT,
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

task_queue = define_task_queue(**WORKER, max_cached_workflows=0)

CANCEL, CALL = ["cancel"], ["call", "loser"]
CONTINUE = ["continue_as_new", saga(COMMIT)]
CI = pytest.mark.ci


@pytest.mark.parametrize(
    ("loser", "then"),
    [
        pytest.param(["start_call", "loser"], COMMIT, id="handle"),
        pytest.param(["spawn", ["group", CALL]], COMMIT, id="nested"),
        pytest.param(["spawn", firm_step("loser")], COMMIT, id="tool", marks=CI),
        pytest.param(["spawn", savepoint(CALL)], COMMIT, id="savepoint", marks=CI),
        pytest.param(["spawn", ["child", saga(CALL, COMMIT)]], COMMIT, id="child", marks=CI),
        pytest.param(["spawn", CALL], ["run", step("next"), COMMIT], id="next-step"),
        pytest.param(["spawn", ["group", CALL]], CONTINUE, id="continue-as-new"),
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


@pytest.mark.ci
@pytest.mark.parametrize("iterations", range(7))
@pytest.mark.parametrize("loser", [["start_call", "loser"], ["spawn", CALL]], ids=["handle", "task"])
async def test_call_cancelled_as_its_result_arrives_stays_only_if_cancel_returned_false(
    sagas: Sagas, world: World, loser: Any, iterations: int
) -> None:
    outcome = await run(sagas, world, saga(loser, ["after_result", iterations], CANCEL, COMMIT))
    assert (outcome, list(world.things)) in (([], []), (["too late"], ["loser"]))


@pytest.mark.ci
@pytest.mark.parametrize("iterations", range(5))
@pytest.mark.parametrize(
    "loser", [CALL, ["child", saga(CALL, COMMIT)], ["part", CALL]], ids=["call", "child", "part"]
)
async def test_call_cancelled_as_it_starts_leaves_nothing(
    sagas: Sagas, world: World, loser: Any, iterations: int
) -> None:
    script = saga(step("winner"), ["spawn", loser], ["idle", iterations], CANCEL, COMMIT)
    assert (await run(sagas, world, script), list(world.things)) == ([], ["winner"])
