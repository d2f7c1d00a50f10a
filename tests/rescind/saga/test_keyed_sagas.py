"""Several sagas in one workflow commit and fail independently."""

import traceback
from datetime import timedelta
from typing import Any

import pytest
from temporalio.client import WorkflowFailureError
from temporalio.common import RetryPolicy

from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    FINAL_COMMIT,
    ROLLBACK,
    WAIT,
    WORKER,
    catch,
    finish,
    get_outcome,
    run,
    saga,
    start,
    step,
)
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

task_queue = define_task_queue(**WORKER, max_cached_workflows=0)


def order(key: str, *ending: Any, **options: Any) -> Any:
    return saga(["call", key], *(ending or [COMMIT]), key=key, **options)


async def test_concurrent_and_nested_sagas_end_independently(sagas: Sagas, world: World) -> None:
    """Their commits are final, and a savepoint covers only the steps of its own saga."""
    nested = saga(["savepoint", step("c"), order("d"), FAIL], key="c")
    handle = await start(sagas, world, ["gather", order("a"), order("b", ROLLBACK)], nested)
    assert (await get_outcome(handle), sorted(world.things)) == ("SagaUndone", ["a", "d"])
    reports = [await handle.query("rescind_report", key) for key in "abcd"]
    assert [report["outcome"] for report in reports] == ["completed", "undone", "undone", "completed"]
    assert (await sagas.ledger.show(f"{await sagas.saga_id(handle)}~a")).state == "committed"


@pytest.mark.parametrize("key", [None, pytest.param("k", marks=pytest.mark.ci)])
async def test_unrelated_handler_joins_no_saga(sagas: Sagas, world: World, key: str | None) -> None:
    handle = await start(sagas, world, saga(["call", "a"], WAIT, ROLLBACK, key=key))
    await eventually(lambda: "a" in world.things)
    await handle.execute_update("update", [["call", "unrelated"]])
    await finish(handle)
    assert list(world.things) == ["unrelated"]
    assert (await handle.query("rescind_report"))["beside"] == ["add_scripted_thing"]


@pytest.mark.filterwarnings("ignore::temporalio.workflow.UnfinishedSignalHandlersWarning")
@pytest.mark.parametrize(
    "ending",
    ["return", "continue_as_new", "fail", "cancel"],
)
async def test_saga_in_a_handler_is_undone_when_the_run_ends(sagas: Sagas, world: World, ending: str) -> None:
    handle = await start(sagas, world, WAIT, *([] if ending in ("return", "cancel") else [[ending]]))
    await handle.signal("signal", [order("b", ["wait", "never"])])
    await eventually(lambda: "b" in world.things)
    await (handle.cancel() if ending == "cancel" else handle.signal("signal", [["set"]]))
    assert await get_outcome(handle) == {"fail": "Scripted", "cancel": "CancelledError"}.get(ending, [])
    assert world.things == {}


async def test_further_sagas_without_a_key_get_new_keys_and_need_final_commits(
    sagas: Sagas, world: World
) -> None:
    final = [saga(step(thing, name="same"), FINAL_COMMIT) for thing in "ab"]
    handle = await start(sagas, world, *final, catch(saga(COMMIT)))
    assert (await handle.result(), list(world.things)) == (["SagaUndone"], ["a", "b"])
    assert (await sagas.view(handle)).state == "committed"


async def test_saga_after_continue_as_new_gets_new_keys_and_makes_the_earlier_commit_final(
    sagas: Sagas, world: World
) -> None:
    first, second = (saga(step(thing, name="same"), COMMIT) for thing in "ab")
    handle = await start(sagas, world, first, ["continue_as_new", second])
    assert (await handle.result(), list(world.things)) == ([], ["a", "b"])
    assert (await sagas.view(handle)).state == "committed"


async def test_key_is_used_once_across_runs(sagas: Sagas, world: World) -> None:
    again = ["catch", order("a")]
    handle = await start(
        sagas, world, order("a"), ["continue_as_new", ["continue_as_new", again, again, order("b")]]
    )
    assert (await handle.result(), world.makes) == (["SagaRefused"] * 2, {"a": 1, "b": 1})


@pytest.mark.parametrize(("ending", "kept"), [(COMMIT, ["a", "b"]), (ROLLBACK, [])])
async def test_open_saga_resumes_in_the_next_run(
    sagas: Sagas, world: World, ending: Any, kept: list[str]
) -> None:
    await (
        await start(sagas, world, order("a", ["continue_as_new", saga(["call", "b"], ending, key="a")]))
    ).result()
    assert sorted(world.things) == kept


async def test_saga_that_is_not_resumed_is_undone(sagas: Sagas, world: World) -> None:
    failure = await sagas.failure(await start(sagas, world, order("a", ["continue_as_new"])))
    assert (failure.type, world.things) == ("SagaRefused", {})


async def test_reset_repeats_committed_sagas_without_new_calls(sagas: Sagas, world: World) -> None:
    handle = await start(
        sagas, world, order("a", locks=[world.name], once=True), saga(step("b"), COMMIT, key="b")
    )
    await handle.result()
    await (await sagas.reset(handle, before_activity=1)).result()
    assert (sorted(world.things), world.makes) == (["a", "b"], {"a": 1, "b": 1})


async def test_saga_can_clean_up_after_a_cancellation(sagas: Sagas, world: World) -> None:
    cleanup = order("b", ["catch", ["savepoint", step("c"), FAIL]], step("d"), COMMIT)
    handle = await start(sagas, world, ["catch", order("a", WAIT), cleanup], order("e"))
    await eventually(lambda: "a" in world.things)
    await handle.cancel()
    await sagas.cancelled(handle)
    assert list(world.things) == ["b", "d"]


async def test_reset_of_a_continued_run_resumes_its_saga(sagas: Sagas, world: World) -> None:
    handle = await start(
        sagas, world, order("a"), ["continue_as_new", saga(step("b"), WAIT, COMMIT, key="b")]
    )
    await eventually(lambda: "b" in world.things)
    latest = sagas.client.get_workflow_handle(handle.id)
    await finish(
        await sagas.reset_to(latest, (await sagas.events(latest)).index("workflow_task_completed") + 1)
    )
    assert (sorted(world.things), world.makes) == (["a", "b"], {"a": 1, "b": 1})


@pytest.mark.parametrize("continues", [False, pytest.param(True, marks=pytest.mark.ci)])
async def test_workflow_retry_gets_new_sagas(sagas: Sagas, world: World, continues: bool) -> None:
    attempts = ["attempts", [saga(step("a"), FAIL, key="k")], [saga(step("a"), COMMIT, key="k")]]
    script = [saga(COMMIT, key="first"), ["continue_as_new", attempts]] if continues else [attempts]
    policy = RetryPolicy(initial_interval=timedelta(milliseconds=10), maximum_attempts=2)
    await (await start(sagas, world, *script, retry_policy=policy)).result()
    assert (world.log, len(world.keys["a"])) == (["make a", "unmake a", "make a"], 2)


async def test_each_cron_run_gets_new_sagas(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, order("a"), cron_schedule="@every 1s")
    await eventually(lambda: world.makes["a"] >= 3, within=60)
    await handle.terminate()


async def test_child_sagas_belong_to_their_keyed_saga(sagas: Sagas, world: World) -> None:
    kept = saga(["child", saga(step("a"), COMMIT)], COMMIT, key="a")
    undone = saga(["child", saga(step("b"), COMMIT)], ROLLBACK, key="b")
    keyed_child = ["catch", saga(["child", order("c")], COMMIT, key="c")]
    handle = await start(sagas, world, ["gather", kept, undone, keyed_child])
    assert (await handle.result(), list(world.things), sorted(world.makes)) == (
        ["SagaUndone"],
        ["a"],
        ["a", "b"],
    )


FIRST, SECOND_STEP, LOG = saga(step("a"), FINAL_COMMIT), step("b"), ["log", "read"]
READS = {"read_only_calls": ["log_scripted_line"]}


@pytest.mark.parametrize(
    ("script", "advice", "advised"),
    [
        (
            [saga(step("a"), COMMIT), saga(SECOND_STEP, COMMIT)],
            "Saga(key=",
            [saga(step("a"), COMMIT), saga(SECOND_STEP, COMMIT, key="k")],
        ),
        ([FIRST, saga(SECOND_STEP, COMMIT)], "Saga(key=", [FIRST, saga(SECOND_STEP, COMMIT, key="k")]),
        ([FIRST, saga(SECOND_STEP, COMMIT)], "final=True", [FIRST, saga(SECOND_STEP, FINAL_COMMIT)]),
        (
            [FIRST, ["continue_as_new", saga(SECOND_STEP, COMMIT, once=True)]],
            "Saga(key=..., once=True)",
            [FIRST, ["continue_as_new", saga(SECOND_STEP, COMMIT, once=True, key="k")]],
        ),
        (
            [saga(["child", saga(SECOND_STEP, COMMIT, key="k")], COMMIT)],
            "`Saga()`",
            [saga(["child", saga(SECOND_STEP, COMMIT)], COMMIT)],
        ),
        (
            [saga(LOG, SECOND_STEP, COMMIT, undoable_only=True)],
            "read_only_calls",
            [saga(LOG, SECOND_STEP, COMMIT, undoable_only=True, **READS)],
        ),
        (
            [saga(LOG, SECOND_STEP, COMMIT, read_only_calls="log_scripted_line")],
            "read_only_calls=['log_scripted_line']",
            [saga(LOG, SECOND_STEP, COMMIT, **READS)],
        ),
    ],
    ids=["second", "third by key", "third by commit", "once", "child", "undoable_only", "reads"],
)
async def test_option_that_a_rejection_names_lets_the_saga_commit(
    sagas: Sagas, world: World, script: list, advice: str, advised: list
) -> None:
    with pytest.raises(WorkflowFailureError) as failure:
        await (await start(sagas, world, *script)).result()
    assert advice in "".join(traceback.format_exception(failure.value, limit=0))
    assert "b" not in world.things
    world.things.clear()
    assert (await run(sagas, world, *advised), "b" in world.things) == ([], True)
