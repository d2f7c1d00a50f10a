"""A call ends visibly if only one of its two workers knows that it is a step."""

import pytest
from temporalio import activity
from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import ToolRefused
from rescind._core.adapters._remote import REMOTE_DECLARATIONS, undoable_remote
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.saga._patches import Patch
from rescind.evidence._exception_utils import iter_causes
from tests.rescind.adapters.remote.checkout import CallByName
from tests.rescind.plugin.layout_workflows import Depot


@pytest.fixture
def call(sagas, task_queue):
    async def call(remote):
        async with remote, Worker(sagas.client, task_queue=task_queue, workflows=[CallByName]):
            await (await sagas.start(CallByName.run, remote.task_queue)).result()

    return call


@pytest.mark.ci
async def test_only_the_activity_worker_has_the_declaration(call, client, task_queue, monkeypatch):
    depot = Depot()
    remote = Worker(client, task_queue=f"{task_queue}-depot", activities=depot.activities)
    monkeypatch.delitem(UNDOABLE_ACTIVITIES, "hold_crate")
    with pytest.raises(WorkflowFailureError) as failed:
        await call(remote)
    assert ([*iter_causes(failed.value)][-1].type, depot.log) == ("UndeclaredStep", [])


@pytest.mark.release
async def test_remote_step_on_worker_without_plugin_fails_as_unregistered(
    call, stack_environment, task_queue
):
    depot, plain = Depot(), await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    with pytest.raises(WorkflowFailureError) as failed:
        await call(Worker(plain, task_queue=f"{task_queue}-depot", activities=depot.activities))
    assert (failed.value.cause.cause.type, depot.log) == ("StepNotRegistered", [])


@pytest.mark.ci
@pytest.mark.parametrize("began_on_0_8", [True, False])
async def test_unregistered_step_keeps_its_message_in_an_older_run(
    call, stack_environment, task_queue, monkeypatch, began_on_0_8
):
    """An approval applies to a request's exact text, which may quote this error."""
    monkeypatch.setattr("rescind._core.saga._step._PROMPT_ATTEMPTS", 1)
    if began_on_0_8:
        monkeypatch.setattr(Patch.NOTE_RETRIES, "is_active_for", lambda _key: False)
    plain = await Client.connect(stack_environment["TEMPORAL_ADDRESS"], identity="depot")
    with pytest.raises(WorkflowFailureError) as failed:
        await call(Worker(plain, task_queue=f"{task_queue}-depot", activities=Depot().activities))
    released = (
        "the worker depot cannot run hold_crate#1 as a step, and did not call it. Give that worker the plugin "
        "and the `undoable` declaration, or declare the call with `undoable_remote`"
    )
    error = failed.value.cause.cause
    assert (error.type, error.message == released) == ("StepNotRegistered", began_on_0_8), error.message


@pytest.mark.release
async def test_application_error_typed_not_found_error_is_retried(call, client, task_queue):
    attempts = []

    @activity.defn
    async def hold_crate(order: str) -> None:
        attempts.append(activity.info().attempt)
        if len(attempts) == 1:
            raise ApplicationError(order, type="NotFoundError")

    await call(Worker(client, task_queue=f"{task_queue}-depot", activities=[hold_crate, Depot().free_crate]))
    assert attempts == [1, 2]


@pytest.mark.parametrize(
    "options",
    [
        {"name": "billing.charge"},
        {"name": "remote.pay"},
        {"endpoint": "billing"},
        {"service": "Billing", "idempotent": False},
        {"service": "Billing", "task_queue": "billing"},
        {"parameters": ["not a name"]},
        {"undo_args": lambda args, _: [args.missing]},
        {"quick": True},
        {"undo": print},
    ],
    ids="-".join,
)
def test_invalid_remote_declaration_is_rejected(options):
    before = dict(REMOTE_DECLARATIONS)
    valid = {"undo": "Undo", "idempotent": True, "undo_idempotent": True, "creates": True}
    with pytest.raises(ToolRefused):
        undoable_remote("Invalid", **valid | options)
    assert before == REMOTE_DECLARATIONS
