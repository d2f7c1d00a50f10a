"""An application that was converted to a saga runs in Temporal's sandbox, and its callers see no difference."""

import uuid
from collections.abc import AsyncIterator
from typing import Any

import pytest
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from rescind import Grade, SagaReport
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.recovery._preview_workflow import PREVIEW_UNDO_WORKFLOW, PreviewUndoInput, SagaUndoPreview
from rescind.cli._exit import _report_unhandled_error
from rescind.testing import Fault, RunVerdict, check_saga
from tests.rescind.adapters.converted import ACTIVITIES, BOOKED, Apologise, Invite, InviteByHand, IssueBadge
from tests.rescind.adapters.steps.app import describe_error
from tests.rescind.sagas import Sagas
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci


@pytest.fixture
async def worker(client: Client, task_queue: str) -> AsyncIterator[None]:
    workflows = [Invite, InviteByHand, IssueBadge]
    async with Worker(client, task_queue=task_queue, workflows=workflows, activities=ACTIVITIES):
        yield


@pytest.mark.usefixtures("worker")
@pytest.mark.parametrize("declined", one_quick(["badge", "seat", "mail"]))
async def test_converted_saga_has_same_errors_and_effects_as_hand_written(
    sagas: Sagas, declined: str
) -> None:
    async def run(flow: Any) -> tuple[list[Any], list[str]]:
        with pytest.raises(WorkflowFailureError) as failed:
            await (await sagas.start(flow, guest := f"{uuid.uuid4()}-{declined}")).result()
        return describe_error(failed.value.cause), BOOKED[guest]

    errors, booked = await run(InviteByHand.run)
    assert (await run(Invite.run), booked) == ((errors, []), [])


@pytest.mark.usefixtures("worker")
async def test_undo_report_lists_unverified_steps_and_untracked_calls(sagas: Sagas) -> None:
    handle = await sagas.start(Invite.run, f"{uuid.uuid4()}-mail")
    with pytest.raises(WorkflowFailureError):
        await handle.result()
    report = SagaReport.model_validate((await sagas.view(handle)).report)
    assert [step.step for step in report.steps] == [
        "reserve_seat#1",
        "IssueBadge#1",
        "IssueBadge#1/print_badge#1",
    ]
    assert (report.grades, report.beside) == ([Grade.UNVERIFIED], ["send_welcome"])


@pytest.mark.usefixtures("worker")
async def test_undo_preview_without_lookup_shows_summary_and_no_conflict(sagas: Sagas) -> None:
    await (handle := await sagas.start(Invite.run, "ada")).result()
    assert BOOKED["ada"] == ["seat", "badge", "mail"]
    preview = await sagas.client.execute_workflow(
        PREVIEW_UNDO_WORKFLOW,
        PreviewUndoInput(saga=f"{handle.id}/{handle.first_execution_run_id}", task_queue=sagas.task_queue),
        id=f"preview/{handle.id}",
        task_queue=OPERATIONS_QUEUE,
        result_type=SagaUndoPreview,
    )
    steps = {step.step: (step.summary, step.found, step.conflict) for step in preview.steps}
    assert steps["IssueBadge#1/print_badge#1"] == ("print_badge guest=ada", None, False)


@pytest.mark.release
async def test_check_saga_lists_leftovers_of_workflow_completing_after_undo(client: Client) -> None:
    options = {
        "activities": ACTIVITIES,
        "temporal": client,
        "leftovers": ["send_welcome"],
        "faults": [Fault.FAILS],
    }
    check = await check_saga(
        Apologise, lambda: str(uuid.uuid4()), lambda guest: list(BOOKED[guest]), **options
    )
    assert [point.found for point in check.require().points] == [RunVerdict.CLEAN] * 2 + [RunVerdict.LISTED]
    assert {point.ended for point in check.points} == {"COMPLETED"}
    assert [str(each) for each in check.points[-1].left] == ["mail (send_welcome)"]


async def test_worker_without_plugin_fails_validation_and_names_plugin(
    client: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    plain = await Client.connect(client.service_client.config.target_host)
    with pytest.raises(RuntimeError, match="Failed validating workflow Invite") as failed:
        Worker(plain, task_queue="unserved", workflows=[Invite])
    assert "its client has no RescindPlugin" in str(failed.value.__cause__)
    _report_unhandled_error(failed.value, is_command=False)
    assert capsys.readouterr().err.splitlines() == [str(failed.value.__cause__)]
