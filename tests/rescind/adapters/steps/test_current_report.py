"""With the ledger, `get_saga_report` follows a saga after its workflow has closed, and after its history is gone."""

from contextlib import suppress
from datetime import timedelta

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from rescind import Outcome, Saga, SagaStatus, get_saga_report
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from rescind.ledger import Ledger, SagaPurged, install
from tests.rescind.adapters.steps.app import BODIES, RunBody, get_outcome, in_saga, then_pause
from tests.rescind.adapters.steps.bank import Bank, charge
from tests.rescind.adapters.steps.test_saga_report import start_child
from tests.rescind.sagas import until
from tests.support.databases import create_database


@pytest.fixture
def bank():
    bank = Bank()
    bank.declare()
    return bank


async def delete_history(app, workflow_id):
    execution = WorkflowExecution(workflow_id=workflow_id)
    request = DeleteWorkflowExecutionRequest(namespace=app.namespace, workflow_execution=execution)
    await app.client.workflow_service.delete_workflow_execution(request)

    async def is_gone():
        return await describe_workflow_or_none(app.client, workflow_id) is None

    await until(is_gone)


async def test_report_follows_a_later_undo(app, bank):
    async with app.serve(*bank.activities, operations=True):
        await (handle := await app.start(in_saga(charge))).result()
        assert (await get_saga_report(handle, ledger=app.dsn)).status is SagaStatus.DONE
        await app.undo(handle)
    assert (await get_saga_report(handle)).status is SagaStatus.DONE
    async with Ledger(app.dsn) as ledger:
        current = await get_saga_report(handle, ledger=ledger)
    assert (current.status, current.note, bank.payments) == (SagaStatus.UNDONE, None, {})


async def test_terminated_workflow_is_not_done_although_its_saga_is_sealed(app, bank):
    async with app.serve(*bank.activities):
        handle = await app.start_paused(then_pause(in_saga(charge)))
        await handle.terminate()
    assert (await get_saga_report(handle, ledger=app.dsn)).outcome is Outcome.INCOMPLETE


async def test_unknown_workflow_is_an_error_and_one_without_a_saga_has_no_report(app, bank):
    async def no_saga():
        return None

    async with app.serve(*bank.activities):
        await (handle := await app.start(no_saga)).result()
    assert await get_saga_report(handle, ledger=app.dsn) is None
    with pytest.raises(RPCError) as raised:
        await get_saga_report(app.client.get_workflow_handle("unknown"), ledger=app.dsn)
    assert raised.value.status is RPCStatusCode.NOT_FOUND


async def keep_one_and_undo_one():
    async with Saga(key="kept/1") as saga:
        await charge()
        await saga.commit()
    with suppress(ApplicationError):
        async with Saga(key="undone"):
            await charge()
            raise ApplicationError("out of stock")


@pytest.mark.ci
async def test_report_outlives_the_history(app, bank):
    async def read_outcomes(handle):
        keys = (None, "kept/1", "undone")
        return [(await get_saga_report(handle, key=key, ledger=app.dsn)).outcome for key in keys]

    async with app.serve(*bank.activities):
        await (handle := await app.start(keep_one_and_undo_one)).result()
    expected = [Outcome.INCOMPLETE, Outcome.COMPLETED, Outcome.UNDONE]
    assert await read_outcomes(handle) == expected
    await delete_history(app, handle.id)
    assert await read_outcomes(handle) == expected
    assert await read_outcomes(app.client.get_workflow_handle(handle.id)) == expected


@pytest.mark.ci
async def test_handle_of_a_deleted_run_does_not_report_a_later_start(app, bank):
    async with app.serve(*bank.activities):
        await get_outcome(first := await app.start(in_saga(charge, fail=True)))
        await delete_history(app, first.id)
        BODIES[first.id] = in_saga(charge)
        await app.client.execute_workflow(RunBody.run, id=first.id, task_queue=app.queue)
    by_id = app.client.get_workflow_handle(first.id)
    outcomes = [(await get_saga_report(each, ledger=app.dsn)).outcome for each in (first, by_id)]
    assert outcomes == [Outcome.UNDONE, Outcome.COMPLETED]


@pytest.mark.ci
async def test_ledger_stands_in_for_the_deleted_history_of_a_child(app, bank):
    async def parent():
        await start_child(in_saga(charge))

    async with app.serve(*bank.activities):
        await (handle := await app.start(parent)).result()
    await delete_history(app, f"{handle.id}-child")
    assert (await get_saga_report(handle)).outcome is Outcome.INCOMPLETE
    assert (await get_saga_report(handle, ledger=app.dsn)).outcome is Outcome.COMPLETED


@pytest.mark.ci
async def test_purged_saga_gets_no_outdated_report(app, bank, stack_environment):
    app.dsn, _ = create_database(stack_environment)
    install(app.dsn)
    async with app.serve(*bank.activities, alerts=[]):
        await get_outcome(handle := await app.start(in_saga(charge, fail=True)))
    async with Ledger(app.dsn) as ledger:
        assert (await ledger.purge(older_than=timedelta(0))).purged == 1
        with pytest.raises(SagaPurged):
            await get_saga_report(handle, ledger=ledger)
