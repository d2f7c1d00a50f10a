"""Several sagas in one workflow commit, fail, and are approved and undone independently."""

import asyncio
import json
from datetime import timedelta
from typing import Any

import pytest
from temporalio.client import WorkflowUpdateFailedError
from temporalio.common import RetryPolicy

from rescind.recovery import Sweeping
from tests.rescind.recovery.conftest import look_once
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    ROLLBACK,
    WAIT,
    WORKER,
    finish,
    saga,
    start,
    step,
)
from tests.rescind.saga.test_live_details import details
from tests.rescind.sagas import Sagas, eventually, until
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client, define_worker
from tests.support.forked import CommandResult, run

pytestmark = [pytest.mark.release, pytest.mark.usefixtures("worker")]


client = define_client(TOOLS, own_namespace="keyed")


worker = define_worker(**WORKER)


def order(key: str, *ending: Any, **options: Any) -> Any:
    return saga(["call", key], *(ending or [COMMIT]), key=key, **options)


async def test_sequential_concurrent_and_nested(sagas: Sagas, world: World) -> None:
    concurrent = ["gather", order("c"), order("d", ROLLBACK), order("e")]
    nested = saga(["savepoint", step("f"), order("g"), FAIL], key="f")
    handle = await start(sagas, world, order("a"), ["catch", order("b", FAIL)], concurrent, nested)
    await sagas.failure(handle)
    await look_once(sagas.client, sagas.task_queue, Sweeping())
    assert sorted(world.things) == ["a", "c", "e", "g"]
    outcomes = [(await handle.query("rescind_report", key))["outcome"] for key in "abcd"]
    assert outcomes == ["completed", "undone"] * 2


@pytest.mark.parametrize("key", [None, "k"])
async def test_unrelated_handler_joins_no_saga(sagas: Sagas, world: World, key: str | None) -> None:
    handle = await start(sagas, world, saga(["call", "a"], WAIT, ROLLBACK, key=key))
    await eventually(lambda: "a" in world.things)
    await handle.execute_update("update", [["call", "unrelated"]])
    await finish(handle)
    assert list(world.things) == ["unrelated"]


@pytest.mark.filterwarnings("ignore::temporalio.workflow.UnfinishedSignalHandlersWarning")
@pytest.mark.parametrize("ending", ["return", "fail", "cancel", "continue_as_new"])
async def test_saga_in_a_handler_is_undone_when_the_run_ends(sagas: Sagas, world: World, ending: str) -> None:
    handle = await start(sagas, world, WAIT, *([] if ending in ("return", "cancel") else [[ending]]))
    await handle.signal("signal", [order("a"), order("b", ["wait", "never"])])
    await eventually(lambda: "b" in world.things)
    await (handle.cancel() if ending == "cancel" else handle.signal("signal", [["set"]]))
    await {"fail": sagas.failure, "cancel": sagas.cancelled}.get(ending, lambda _: handle.result())(handle)
    assert list(world.things) == ["a"]


async def test_further_sagas_without_a_key_need_final_commits(sagas: Sagas, world: World) -> None:
    final = [saga(["call", name], ["commit", True]) for name in "abc"]
    handle = await start(sagas, world, *final, ["catch", saga(["call", "d"], COMMIT)])
    assert (await handle.result(), list(world.things)) == (["SagaRefused"], ["a", "b", "c"])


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


@pytest.mark.parametrize("continues", [False, True])
async def test_workflow_retry_gets_new_sagas(sagas: Sagas, world: World, continues: bool) -> None:
    attempts = ["attempts", [saga(["call", "a"], FAIL, key="k")], [saga(["call", "a"], COMMIT, key="k")]]
    script = [saga(COMMIT, key="first"), ["continue_as_new", attempts]] if continues else [attempts]
    policy = RetryPolicy(initial_interval=timedelta(milliseconds=10), maximum_attempts=2)
    await (await start(sagas, world, *script, retry_policy=policy)).result()
    assert (list(world.things), world.makes["a"]) == (["a"], 2)


async def test_retryable_failure_of_a_saga_with_tools_is_retried(sagas: Sagas, world: World) -> None:
    attempts = ["attempts", [saga(step("a"), FAIL, key="k")], [saga(step("a"), COMMIT, key="k")]]
    policy = RetryPolicy(initial_interval=timedelta(milliseconds=10), maximum_attempts=2)
    await (await start(sagas, world, attempts, retry_policy=policy)).result()
    assert (world.log, len(world.keys["a"])) == (["make a", "unmake a", "make a"], 2)


async def test_each_cron_run_gets_new_sagas(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, order("a"), cron_schedule="@every 1s")
    await eventually(lambda: world.makes["a"] >= 3, within=60)
    await handle.terminate()


async def test_saga_of_a_timed_out_run_is_undone_before_the_retry_starts(sagas: Sagas, world: World) -> None:
    policy = RetryPolicy(initial_interval=timedelta(hours=1))
    handle = await start(
        sagas, world, order("a", WAIT), retry_policy=policy, run_timeout=timedelta(seconds=15)
    )
    await eventually(lambda: "a" in world.things)
    await sagas.until(handle, "workflow_execution_timed_out")
    await look_once(sagas.client, sagas.task_queue, Sweeping())
    await eventually(lambda: not world.things, within=60)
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


async def test_shown_approved_and_undone_separately(
    sagas: Sagas, world: World, stack_environment: dict[str, str]
) -> None:
    async def rescind(*args: str) -> CommandResult:
        environment = stack_environment | {"TEMPORAL_NAMESPACE": sagas.client.namespace}
        return await asyncio.to_thread(run, ["-m", "rescind", *args], environment)

    async def all_wait() -> bool:
        return sum("Send the Update" in line for line in await details(handle)) == 3

    handle = await start(sagas, world, WAIT)
    for key in ("a", "b/ü ~", "c"):
        await handle.signal("signal", [["catch", saga(["ask", key], COMMIT, key=key)]])
    await until(all_wait)
    assert (await rescind("approve", handle.id)).code == 2
    with pytest.raises(WorkflowUpdateFailedError):
        await handle.execute_update("approve", {"step": "make_thing#1", "who": "anna"})
    await handle.execute_update("approve", {"step": "a~make_thing#1", "who": "anna"})
    a, b, c = (f"{handle.id}~{key}" for key in ("a", "b/ü ~", "c"))
    assert (await rescind("approve", b)).code == 0
    assert (await rescind("reject", c, "--note", "no")).code == 0
    assert [(await rescind("watch", name)).code for name in (a, b, c)] == [0, 0, 1]
    assert (await rescind("undo", handle.id, "--yes")).code == 2
    undo = await rescind("undo", b, "--yes")
    assert (undo.code, list(world.things)) == (0, ["a"]), undo
    shown = [json.loads((await rescind("show", name, "--json")).out)["outcome"] for name in (a, b)]
    assert shown == ["completed", "undone"]
    assert any(line.startswith("| a | done |") for line in await details(handle))
    await finish(handle)
