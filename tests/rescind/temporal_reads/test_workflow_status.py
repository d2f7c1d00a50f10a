"""The status of a saga's workflow after a reset, a continue-as-new, a deletion or the reuse of its ID."""

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest

from rescind._core.temporal_reads import _workflow_status as status
from tests.rescind.recovery.staged import INSTANT, LONG, QUEUE, Stage, StagedSaga
from tests.rescind.sagas import Sagas, until


async def continue_and_restart(stage: Stage) -> tuple[StagedSaga, str]:
    """Terminate a saga's second run and reuse its workflow ID. Return the saga and the ID of that run."""
    saga = await stage.add(owner="continued", name="order")
    last_run = (await saga.handle.describe()).run_id
    await saga.handle.terminate()
    await stage.add(owner="running", name="order")
    return saga, last_run


@pytest.mark.parametrize("is_listed", [True, False])
async def test_status_is_that_of_the_sagas_last_run(stage: Stage, monkeypatch, is_listed: bool) -> None:
    """Visibility may lag, and then the runs are followed from the first."""
    saga, last_run = await continue_and_restart(stage)
    if not is_listed:
        list_runs = status.list_runs
        monkeypatch.setattr(status, "list_runs", lambda client, _: list_runs(client, "WorkflowId = 'none'"))

    owner = await status.describe_owner_workflow(stage.client, saga.name)

    assert (owner.state, owner.run.run_id) == ("closed", last_run)


@pytest.mark.release  # the server takes up to a minute to delete a run
async def test_saga_is_gone_if_its_last_run_was_deleted(stage: Stage) -> None:
    saga, last_run = await continue_and_restart(stage)
    execution = WorkflowExecution(workflow_id=saga.handle.id, run_id=last_run)
    await stage.client.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(namespace=stage.client.namespace, workflow_execution=execution)
    )

    async def is_deleted() -> bool:
        return await status.describe_workflow_or_none(stage.client, saga.handle.id, last_run) is None

    await until(is_deleted, within=200)

    assert (await status.describe_owner_workflow(stage.client, saga.name)).state == "gone"


async def test_reset_run_gets_the_grace_period_to_enter_its_saga_again(stage: Stage) -> None:
    saga = await stage.add(owner="waiting forgetful", key="k")
    [row] = await stage.ledger.look_again([saga.id])

    async def describe(grace) -> str:
        return (await status.describe_saga_owner(stage.client, saga.name, row, grace=grace)).state

    async def is_forgotten() -> bool:  # a query that a busy worker answers too late proves nothing
        return await describe(INSTANT) == "closed"

    assert await describe(LONG) == "closed"
    await Sagas(stage.client, stage.ledger, QUEUE).reset_to_last(saga.handle)
    await until(is_forgotten)
    assert await describe(LONG) == "running"


@pytest.mark.parametrize(
    ("owner", "expected"), [("completed", False), ("seal", False), ("local seal", True), ("gone", True)]
)
async def test_calls_without_a_trace_of_the_plugin_are_suspected(
    stage: Stage, owner: str, expected: bool
) -> None:
    saga = await stage.add("", owner=owner)

    assert await status.may_have_run_without_plugin(stage.client, saga.handle.id, None) is expected
