"""Every way of leaving a saga or savepoint block either commits, compensates or pauses the workflow."""

import asyncio
from typing import Any

import pytest
from pydantic import ValidationError
from temporalio import workflow
from temporalio.client import WorkflowFailureError, WorkflowUpdateFailedError
from temporalio.worker import Worker

from tests.rescind.saga.scripted import (
    BUG,
    COMMIT,
    DISCARDS,
    FAIL,
    ROLLBACK,
    WAIT,
    WORKER,
    Script,
    finish,
    saga,
    start,
    step,
)
from tests.rescind.sagas import Sagas, eventually, until
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client, define_worker

client = define_client(TOOLS, own_namespace="exits")


worker = define_worker(**WORKER, autouse=True)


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


@pytest.mark.release
@pytest.mark.parametrize("case", FALLBACKS)
async def test_fallback_follows_the_compensation(sagas: Sagas, world: World, case: str) -> None:
    await (await start(sagas, world, *FALLBACKS[case])).result()
    assert world.log == ["make a", "unmake a", "make b"]


@pytest.mark.parametrize("script", [["catch", saga(step("a"), BUG)], saga(step("a"), ROLLBACK)])
async def test_workflow_completes_after_the_compensation(sagas: Sagas, world: World, script: Any) -> None:
    handle = await start(sagas, world, script)
    await handle.result()
    assert (world.things, (await sagas.view(handle)).state) == ({}, "closed")
    assert (await handle.query("rescind_report"))["outcome"] == "undone"


async def test_update_responds_after_the_compensation(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, WAIT)
    await handle.execute_update("update", [["catch", saga(step("a"), BUG, key="k")]])
    assert world.log == ["make a", "unmake a"]
    await finish(handle)


@pytest.mark.release
@pytest.mark.parametrize("script", [["catch", saga(step("a"), BUG)], saga(step("a"), ROLLBACK)])
async def test_incomplete_compensation_fails_the_workflow(sagas: Sagas, world: World, script: Any) -> None:
    world.plan["unmake a"] = ["conflict"] * 9
    assert (await sagas.failure(await start(sagas, world, script))).type == "UndoIncomplete"


@pytest.mark.release
async def test_uncaught_bug_only_pauses(sagas: Sagas, world: World) -> None:
    DISCARDS[world.name] = 1
    handle = await start(sagas, world, saga(["savepoint", step("a"), ["discarded"]], COMMIT))
    await handle.result()
    assert "workflow_task_failed" in await sagas.events(handle)
    assert world.log == ["make a"]
    assert (await handle.query("rescind_report"))["outcome"] == "completed"


async def test_caught_cancellation_rolls_the_savepoint_back(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(["catch", ["savepoint", step("a"), WAIT]], WAIT, ROLLBACK))
    await sagas.until(handle, "activity_task_completed")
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


@pytest.mark.release
@pytest.mark.parametrize("key", [None, "k"])
async def test_unawaited_step_fails_continue_as_new(sagas: Sagas, world: World, key: str | None) -> None:
    script = saga(step("a"), ["start_call", "b"], ["continue_as_new", saga(COMMIT, key=key)], key=key)
    failure = await sagas.failure(await start(sagas, world, script))
    assert (failure.type, world.things) == ("SagaRefused", {})


@pytest.mark.release
@pytest.mark.parametrize("in_update", [False, True])
async def test_incomplete_compensation_fails_a_later_result(
    sagas: Sagas, world: World, in_update: bool
) -> None:
    async def has_ended() -> bool:
        return "unmake a" in world.log and ((await handle.query("rescind_report"))["outcome"] == "incomplete")

    world.plan["unmake a"] = ["conflict"] * 9
    script = [["catch", saga(step("a"), BUG)], WAIT]
    handle = await start(sagas, world, *([["wait", "never"]] if in_update else script))
    result = asyncio.ensure_future(handle.execute_update("update", script) if in_update else handle.result())
    await until(has_ended)
    await handle.signal("signal", [["set"]])
    with pytest.raises((WorkflowFailureError, WorkflowUpdateFailedError)) as failed:
        await result
    assert failed.value.cause.type == "UndoIncomplete"


async def test_report_is_not_completed_if_the_sweeper_will_undo(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(step("a"), COMMIT), FAIL)
    await sagas.failure(handle)
    report = await handle.query("rescind_report")
    assert (report["outcome"], bool(report["error"])) == ("running", True)


async def test_second_saga_is_rejected_during_the_once_check(sagas: Sagas, world: World) -> None:
    both = [["catch", saga(step(name), COMMIT, once=True)] for name in "ab"]
    handle = await start(sagas, world, ["gather", *both])
    assert (await handle.result(), world.log) == (["SagaRefused"], ["make a"])


async def test_task_that_outlives_an_undone_block_runs_no_step(sagas: Sagas, world: World) -> None:
    late = ["spawn", WAIT, ["catch", ["call", "late"]], ["set", "done"]]
    handle = await start(sagas, world, saga(late, ROLLBACK), ["set"], ["wait", "done"])
    assert (await handle.result(), world.things) == (["SagaRefused"], {})


async def test_rollback_rejects_steps_and_the_commit(sagas: Sagas, world: World) -> None:
    handle = await start(
        sagas, world, saga(COMMIT, ROLLBACK, ["catch", step("a")], ["catch", COMMIT], ROLLBACK)
    )
    assert (await handle.result(), world.log) == (["SagaRefused"] * 2, [])


SIGNALLED = {
    "open": [saga(step("a"), WAIT, COMMIT)],
    "caught by the run method": [["catch", saga(step("a"), WAIT, COMMIT)]],
    "keyed": [["gather", saga(step("a"), WAIT, key="a"), saga(step("b"), WAIT, key="b")]],
    "sealed": [saga(step("a"), COMMIT), WAIT],
    "inherited": [saga(step("a"), ["continue_as_new", WAIT])],
}


@pytest.mark.release
@pytest.mark.parametrize("case", SIGNALLED)
async def test_signal_failure_fails_the_workflow_after_compensation(
    sagas: Sagas, world: World, case: str
) -> None:
    handle = await start(sagas, world, *SIGNALLED[case])
    await eventually(lambda: "a" in world.things)
    first_run = sagas.client.get_workflow_handle(handle.id, run_id=handle.first_execution_run_id)
    if event := {"sealed": "marker_recorded", "inherited": "workflow_execution_continued_as_new"}.get(case):
        await sagas.until(first_run, event)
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
