"""Pivots in workflows that have several sagas."""

from typing import Any

import pytest
from temporalio.client import WorkflowFailureError
from temporalio.common import RetryPolicy

from rescind import get_saga_report
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.recovery._keep import KeepSagaInput, KeepSagaWorkflow
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.namespaces import define_task_queue
from tests.rescind.reconciliation.test_pivot import sweep
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    FINAL_COMMIT,
    WAIT,
    WORKER,
    catch,
    finish,
    firm_step,
    get_outcome,
    run,
    saga,
    start,
    step,
)
from tests.rescind.sagas import get_undone_things, until, until_called

pytestmark = pytest.mark.ci

task_queue = define_task_queue(**WORKER)


def pay(name: str, *script: Any, **options: Any) -> list[Any]:
    """A saga whose first step, its pivot, makes the thing `name`."""
    return saga(step(name, tool="MAKE_BLIND"), *script, pivot="MAKE_BLIND", **options)


async def get_alert(desk, handle):
    """Wait for the first alert about any saga of the workflow."""

    async def find():
        return next(
            (alert for alert in desk.pager.alerts if str(alert.saga).startswith(f"{handle.id}/")), None
        )

    await until(find)
    return await find()


async def end_saga(desk, name: str, verb: str) -> None:
    if verb == "undo":
        undo = UndoSagaInput(saga=name, who="anna", why="void", task_queue=desk.task_queue)
        await (await start_undo(desk.client, undo, join=True)).result()
        return
    for _ in range(2):  # a repeated command must not stop the workflow either
        keep = KeepSagaInput(saga=name, who="anna", note="done", task_queue=desk.task_queue)
        await desk.client.execute_workflow(
            KeepSagaWorkflow.run, keep, id=f"keep/{name}", task_queue=OPERATIONS_QUEUE
        )


@pytest.mark.parametrize(
    "policy", [None, pytest.param(RetryPolicy(maximum_attempts=1), marks=pytest.mark.release)]
)
async def test_every_period_is_billed(desk, world, policy):
    later = ["continue_as_new", pay("3", COMMIT), pay("4", COMMIT, key="k")]
    assert await run(desk, world, pay("1", COMMIT), pay("2", COMMIT), later, retry_policy=policy) == []
    assert dict(world.makes) == dict.fromkeys("1234", 1)


@pytest.mark.parametrize("attempts", [0, 2])
async def test_workflow_that_is_retried_has_no_pivot(desk, world, attempts):
    policy = RetryPolicy(maximum_attempts=attempts)
    assert await run(desk, world, pay("1", COMMIT, key="k"), retry_policy=policy) == "SagaRefused"
    assert world.log == []


@pytest.mark.release
@pytest.mark.parametrize(("verb", "policy"), [("keep", None), ("undo", RetryPolicy(maximum_attempts=1))])
async def test_unfinished_saga_blocks_a_retry_until_an_operator_ends_it(desk, world, verb, policy):
    next_run = [
        catch(pay("retry", COMMIT)),
        catch(saga(step("retry", tool="MAKE_BLIND"), FINAL_COMMIT)),
        saga(firm_step("ticket"), FINAL_COMMIT),
        pay("other", COMMIT, key="k"),
        WAIT,
        pay("next", COMMIT),
    ]
    handle = await start(
        desk, world, catch(pay("1", FAIL)), ["continue_as_new", *next_run], retry_policy=policy
    )
    await until_called(world, "make other")
    alert = await get_alert(desk, handle)
    await end_saga(desk, alert.saga, verb)
    assert await finish(handle) == ["SagaRefused", "SagaUndone"]
    assert list(world.things) == ["1", "ticket", "other", "next"][verb == "undo" :]
    assert "rescind resume" not in alert.text


@pytest.mark.release
@pytest.mark.parametrize("verb", ["keep", "undo"])
async def test_saga_that_continue_as_new_interrupts_past_its_pivot_is_unfinished(desk, world, verb):
    interrupted = pay("1", ["set", "paid"], ["wait", "never"], key="k")
    handle = await start(desk, world, ["spawn", interrupted], ["wait", "paid"], ["continue_as_new", WAIT])
    alert = await get_alert(desk, handle)
    await sweep(desk)
    assert (alert.status, list(world.things)) == ("stalled", ["1"])
    await end_saga(desk, alert.saga, verb)
    assert (await finish(handle), get_undone_things(world)) == ([], ["1"] * (verb == "undo"))


@pytest.mark.release
async def test_keyed_saga_that_still_runs_is_not_kept(desk, world):
    handle = await start(desk, world, pay("1", ["log", "paid"], WAIT, COMMIT, key="k"))
    await until_called(world, "paid")
    with pytest.raises(WorkflowFailureError):
        await end_saga(desk, f"{desk.saga(handle)}~k", "keep")
    assert await finish(handle) == []


@pytest.mark.release
@pytest.mark.parametrize("is_last", [True, False])
async def test_reset_is_advised_only_if_no_other_saga_followed_the_pivot(desk, world, is_last):
    other = pay("2", COMMIT, key="ab")
    script = [other, pay("1", FAIL, key="a")] if is_last else [pay("1", other, FAIL, key="a")]
    alert = await get_alert(desk, await start(desk, world, *script))
    assert ("rescind resume" in alert.text) == is_last


@pytest.mark.release
async def test_period_after_a_free_one_is_billed_and_its_report_is_found(desk, world):
    free = saga(firm_step("free"), COMMIT, pivot="MAKE_BLIND")
    handle = await start(desk, world, free, catch(pay("2", FAIL)), pay("3", COMMIT))
    assert await get_outcome(handle) == "SagaRefused"
    assert ((await desk.view(handle)).state, list(world.things)) == ("committed", ["free", "2"])
    assert [(await get_saga_report(handle, key=key)).pivot for key in (None, "+2")] == ["2#1"] * 2
