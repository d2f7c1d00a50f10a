"""A bug right after a final commit keeps it from the ledger, and the workflow's end must still undo nothing."""

from datetime import timedelta

import pytest
from temporalio.common import RetryPolicy

from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE, undo_id
from rescind._core.recovery._keep import KEEP_SAGA_WORKFLOW, KeepSagaInput
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.conftest import Look, Undo, get_saga
from tests.rescind.saga.scripted import BUG, COMMIT, FINAL_COMMIT, WAIT, WORKER, saga, start
from tests.rescind.sagas import Handle, Sagas, until, until_called
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client

client = define_client(TOOLS, own_namespace="paused-commits")
task_queue = define_task_queue(**WORKER)

PAY = ["call", "a"]


async def terminate_when_paused(sagas: Sagas, handle: Handle) -> str:
    """Return the type of the failure that has paused the workflow."""
    await sagas.until(handle, "workflow_task_failed")
    await handle.terminate()
    events = (await handle.fetch_history()).events
    types = (
        each.workflow_task_failed_event_attributes.failure.application_failure_info.type for each in events
    )
    return next(filter(None, types))


async def assert_left_to_operator(sagas: Sagas, look: Look, handle: Handle, key: str = "") -> None:
    result = await look(grace=timedelta(0))
    assert get_saga(handle) + key not in result.undoing
    saga_id = await sagas.saga_id(handle) + key
    [stall] = await sagas.ledger.list_stalls(saga_id)
    assert ((await sagas.ledger.show(saga_id)).state, stall.kind) == ("open", "paused-after-commit")


@pytest.mark.parametrize("bug", [BUG, ["bug_in_condition"]])
async def test_terminated_saga_waits_for_an_operator_who_can_undo_it(
    sagas: Sagas, world: World, look: Look, undo: Undo, bug: list
) -> None:
    handle = await start(sagas, world, saga(PAY, FINAL_COMMIT, bug))
    assert await terminate_when_paused(sagas, handle) == "PausedAfterCommit"
    await assert_left_to_operator(sagas, look, handle)
    assert list(world.things) == ["a"]

    await (await undo(handle)).result()
    assert world.things == {}


async def test_handlers_keyed_saga_can_be_kept_and_the_uncommitted_one_is_undone(
    sagas: Sagas, world: World, look: Look
) -> None:
    handle = await start(sagas, world, saga(PAY, WAIT))
    await until_called(world, "make a")
    await handle.signal("signal", [saga(["call", "b"], COMMIT, BUG, key="k")])
    assert await terminate_when_paused(sagas, handle) == "PausedAfterCommit"
    await assert_left_to_operator(sagas, look, handle, "~k")
    await sagas.client.get_workflow_handle(undo_id(get_saga(handle))).result()

    decision = KeepSagaInput(saga=f"{get_saga(handle)}~k", who="anna", note="it was paid")
    await sagas.client.execute_workflow(
        KEEP_SAGA_WORKFLOW, decision, id=world.name, task_queue=OPERATIONS_QUEUE
    )
    view = await sagas.ledger.show(await sagas.saga_id(handle) + "~k")
    assert (view.state, list(world.things)) == ("closed", ["b"])


async def test_bug_after_a_plain_commit_is_undone(sagas: Sagas, world: World, look: Look) -> None:
    handle = await start(sagas, world, saga(PAY, COMMIT, BUG))
    assert await terminate_when_paused(sagas, handle) == "OutOfStockError"
    await look()
    await sagas.client.get_workflow_handle(undo_id(get_saga(handle))).result()
    assert world.things == {}


async def test_saga_is_kept_after_temporal_has_deleted_its_workflow(
    sagas: Sagas, world: World, look: Look, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = await start(sagas, world, saga(PAY, FINAL_COMMIT, BUG))
    await terminate_when_paused(sagas, handle)
    await look()

    async def find_nothing(*_: object) -> None: ...

    monkeypatch.setattr(
        "rescind._core.temporal_reads._workflow_status.describe_workflow_or_none", find_nothing
    )
    await assert_left_to_operator(sagas, look, handle)


@pytest.mark.ci
async def test_saga_is_kept_after_a_timeout_and_a_retry_of_its_workflow(
    sagas: Sagas, world: World, look: Look
) -> None:
    script = ["attempts", [saga(PAY, COMMIT, BUG, key="k")], []]
    policy = RetryPolicy(maximum_attempts=2, initial_interval=timedelta(milliseconds=1))
    handle = await start(sagas, world, script, run_timeout=timedelta(seconds=10), retry_policy=policy)

    async def is_retried() -> bool:
        return (await sagas.client.get_workflow_handle(handle.id).describe()).run_id != handle.result_run_id

    await until(is_retried)
    await assert_left_to_operator(sagas, look, handle, "~k")
