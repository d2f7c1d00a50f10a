"""Every way of leaving a saga or savepoint block either commits, compensates or pauses the workflow."""

import asyncio
from typing import Any

import pytest
from pydantic import ValidationError
from temporalio import workflow
from temporalio.client import WorkflowFailureError, WorkflowUpdateFailedError
from temporalio.worker import Worker

from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    BUG,
    COMMIT,
    FAIL,
    FINAL_COMMIT,
    ROLLBACK,
    WAIT,
    WORKER,
    Script,
    catch,
    catch_up,
    finish,
    get_outcome,
    resume,
    run,
    saga,
    start,
    step,
)
from tests.rescind.sagas import Sagas, eventually, until, until_called
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

task_queue = define_task_queue(**WORKER, max_cached_workflows=0)


CAUGHT = {
    "saga": [["catch", saga(step("a"), BUG), WAIT]],
    "keyed saga": [["catch", saga(step("a"), BUG, key="k")], WAIT],
    "after the commit": [["catch", saga(step("a"), COMMIT, BUG)], WAIT],
    "savepoint": [saga(["catch", ["savepoint", step("a"), BUG]], WAIT, COMMIT)],
}


@pytest.mark.parametrize("case", CAUGHT)
async def test_caught_exception_is_compensated_while_the_workflow_waits(
    sagas: Sagas, world: World, case: str
) -> None:
    handle = await start(sagas, world, *CAUGHT[case])
    await eventually(lambda: "unmake a" in world.log)
    assert (await finish(handle), world.things) == (["OutOfStockError"], {})


FALLBACKS = {
    "savepoint": [saga(["catch", ["savepoint", step("a"), BUG], step("b")], COMMIT)],
    "keyed saga": [["catch", saga(step("a"), BUG, key="a"), saga(step("b"), COMMIT, key="b")]],
    "saga in an except clause": [["catch", saga(step("a"), FAIL, key="a"), saga(step("b"), COMMIT)]],
    "child": [saga(["child", ["catch", saga(step("a"), BUG)]], step("b"), COMMIT)],
    "child rollback": [saga(["child", saga(step("a"), ROLLBACK)], step("b"), COMMIT)],
    "next run": [
        saga(["catch", ["savepoint", step("a"), BUG]], ["continue_as_new", saga(step("b"), COMMIT)])
    ],
    "next run's saga": [
        ["catch", saga(step("a"), BUG, key="a")],
        ["continue_as_new", saga(step("b"), COMMIT, key="b")],
    ],
}


@pytest.mark.parametrize("case", FALLBACKS)
async def test_fallback_follows_the_compensation(sagas: Sagas, world: World, case: str) -> None:
    await (await start(sagas, world, *FALLBACKS[case])).result()
    assert world.log == ["make a", "unmake a", "make b"]


@pytest.mark.parametrize(
    "script", [catch(saga(step("a"), BUG)), saga(step("a"), ROLLBACK)], ids=["bug", "rollback"]
)
@pytest.mark.parametrize("undo", [pytest.param("ok", marks=pytest.mark.ci), "conflict"])
async def test_workflow_completes_only_after_a_clean_compensation(
    sagas: Sagas, world: World, script: Any, undo: Any
) -> None:
    world.plan["unmake a"] = [undo]
    handle = await start(sagas, world, script)
    is_failed, outcome = (
        await get_outcome(handle) == "UndoIncomplete",
        (await sagas.view(handle)).report["outcome"],
    )
    assert (is_failed, outcome) == ((False, "undone") if undo == "ok" else (True, "incomplete"))


async def test_update_responds_after_the_compensation(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, WAIT)
    await handle.execute_update("update", [["catch", saga(step("a"), BUG, key="k")]])
    assert world.log == ["make a", "unmake a"]
    await finish(handle)


async def test_caught_cancellation_rolls_the_savepoint_back(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(["catch", ["savepoint", step("a"), WAIT]], WAIT, ROLLBACK))
    await sagas.until(handle, "activity_task_completed")
    await catch_up(handle)
    await handle.cancel()
    await eventually(lambda: "unmake a" in world.log)
    assert await finish(handle) == ["CancelledError"]


UNAWAITED = {
    "task": [["spawn", step("b")], COMMIT],
    "activity handle": [["start_call", "b"], COMMIT],
    "nested tasks": [["spawn", ["gather", ["call", "b"]]], COMMIT],
    "rejected before the exit": [["start_call", "b"], COMMIT, ["gather", ["set"]]],
}


@pytest.mark.parametrize("case", UNAWAITED)
async def test_unawaited_step_fails_the_commit(sagas: Sagas, world: World, case: str) -> None:
    failure = await sagas.failure(await start(sagas, world, saga(step("a"), *UNAWAITED[case])))
    assert (failure.cause.type, world.things) == ("SagaRefused", {})


@pytest.mark.parametrize("key", [None, pytest.param("k", marks=pytest.mark.ci)])
async def test_unawaited_step_fails_continue_as_new(sagas: Sagas, world: World, key: str | None) -> None:
    script = saga(step("a"), ["start_call", "b"], ["continue_as_new", saga(COMMIT, key=key)], key=key)
    assert (await run(sagas, world, script), world.things) == ("SagaRefused", {})


@pytest.mark.parametrize("in_update", [False, True])
async def test_incomplete_compensation_fails_a_later_result(
    sagas: Sagas, world: World, in_update: bool
) -> None:
    async def has_ended() -> bool:
        return "unmake a" in world.log and (await handle.query("rescind_report"))["outcome"] == "incomplete"

    world.plan["unmake a"] = ["conflict"] * 9
    script = [["catch", saga(step("a"), BUG)], WAIT]
    handle = await start(sagas, world, *([["wait", "never"]] if in_update else script))
    result = asyncio.ensure_future(handle.execute_update("update", script) if in_update else handle.result())
    await until(has_ended)
    await resume(handle)
    with pytest.raises((WorkflowFailureError, WorkflowUpdateFailedError)) as failed:
        await result
    assert failed.value.cause.type == "UndoIncomplete"


async def test_commit_that_is_not_final_allows_no_second_saga(sagas: Sagas, world: World) -> None:
    """The workflow fails, so the report must not say that the saga has completed: the sweeper will undo it."""
    handle = await start(sagas, world, saga(step("a"), COMMIT), saga(step("b"), FINAL_COMMIT))
    assert (await get_outcome(handle), world.log) == ("SagaRefused", ["make a"])
    report = await handle.query("rescind_report")
    assert (report["outcome"], bool(report["error"]), (await sagas.view(handle)).state) == (
        "running",
        True,
        "sealed",
    )


async def test_rollback_rejects_steps_and_the_commit(sagas: Sagas, world: World) -> None:
    """It overrides an earlier commit, and also applies to a task that outlives the block."""
    late = ["spawn", WAIT, catch(["call", "late"]), ["set", "done"]]
    block = saga(late, step("a"), COMMIT, ROLLBACK, catch(step("b")), catch(COMMIT), ROLLBACK)
    assert await run(sagas, world, block, ["set"], ["wait", "done"]) == ["SagaRefused"] * 3
    assert world.log == ["make a", "unmake a"]


SIGNALLED = {
    "open": [saga(step("a"), WAIT, COMMIT)],
    "caught by the run method": [["catch", saga(step("a"), WAIT, COMMIT)]],
    "keyed": [["gather", saga(step("a"), WAIT, key="a"), saga(step("b"), WAIT, key="b")]],
    "sealed": [saga(step("a"), COMMIT), ["log", "sealed"], WAIT],
    "inherited": [saga(step("a"), ["continue_as_new", WAIT])],
}


@pytest.mark.parametrize("case", SIGNALLED)
async def test_signal_failure_fails_the_workflow_after_compensation(
    sagas: Sagas, world: World, case: str
) -> None:
    handle = await start(sagas, world, *SIGNALLED[case])
    await until_called(world, "sealed" if case == "sealed" else "make a")
    if case == "inherited":
        first_run = sagas.client.get_workflow_handle(handle.id, run_id=handle.first_execution_run_id)
        await sagas.until(first_run, "workflow_execution_continued_as_new")
    await handle.signal("signal", [FAIL])
    failure = await sagas.failure(handle)
    assert ((failure.cause or failure).type, world.things) == ("Scripted", {})


@workflow.defn(failure_exception_types=[ValidationError], sandboxed=False)
class AcceptsNull:
    """Has no saga."""

    @workflow.run
    async def run(self, script: Script) -> bool:
        return script is None


async def test_input_of_a_workflow_without_a_saga_is_not_validated(sagas: Sagas) -> None:
    queue = f"{sagas.task_queue}-plain"
    async with Worker(sagas.client, task_queue=queue, workflows=[AcceptsNull]):
        assert await (await sagas.start(AcceptsNull.run, None, task_queue=queue)).result()
