"""A saga as people write it by hand, and the same calls in a saga's block."""

import asyncio
import io
import uuid
from collections.abc import Callable
from typing import Any

import pytest
from rich.console import Console
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowFailureError
from temporalio.exceptions import ActivityError, ApplicationError, FailureError
from temporalio.worker import Worker

from rescind import Outcome, RescindPlugin, SagaReport
from rescind._core.contract._errors import get_cause_message
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE, UndoSagaInput
from rescind._core.recovery._preview_workflow import PREVIEW_UNDO_WORKFLOW, PreviewUndoInput, SagaUndoPreview
from rescind.cli._tables import render_report
from rescind.ledger import Ledger
from rescind.recovery import start_undo
from tests.rescind.adapters import providers
from tests.rescind.adapters.congress import Guest, InviteByHand, charge, refund
from tests.rescind.adapters.converted import GreetAndLeave, Invite, PayAtTheBank
from tests.rescind.sagas import Sagas, eventually
from tests.support.cases import one_quick

ALL = ["seat", "payment", "room", "badge", "mail"]


async def ended(client: Client, flow: Any, guest: str) -> Any:
    """What the workflow's caller sees: its result, or its errors from the outermost inwards."""
    try:
        return await client.execute_workflow(flow, Guest(guest, 2), id=guest, task_queue="congress")
    except WorkflowFailureError as failed:
        return seen(failed.cause)


def seen(error: BaseException | None) -> list[Any]:
    """The errors from the outermost inwards, by what callers go by."""
    found = list[Any]()
    while error is not None:
        assert isinstance(error, FailureError)
        facts: list[Any] = [type(error).__name__, error.message]
        if isinstance(error, ActivityError):
            facts += [error.activity_type, error.retry_state]
        if isinstance(error, ApplicationError):
            facts += [error.type, error.non_retryable, list(error.details)]
        found.append(facts)
        error = error.cause
    return found


@pytest.mark.parametrize("call", ["", *one_quick(["payment", "seat", "room", "badge", "mail"])])
async def test_converted_saga_has_same_errors_and_effects_as_hand_written(
    congress: Client, new_guest: Callable[[], str], call: str
) -> None:
    """All of it or nothing, and the same result and errors, whichever call is declined; without one, all goes well."""
    by_hand, converted = new_guest(), new_guest()
    for guest in (by_hand, converted):
        if call:
            providers.plan(guest, call, "decline")
    before = await ended(congress, InviteByHand.run, by_hand)
    after = await ended(congress, Invite.run, converted)
    assert isinstance(after, int) is isinstance(before, int) is (not call)
    assert call == "" or before == after
    assert providers.stands(by_hand) == providers.stands(converted) == ([] if call else ALL)


@pytest.mark.release
async def test_failing_call_is_retried_according_to_its_retry_policy(
    congress: Client, new_guest: Callable[[], str]
) -> None:
    """It is tried again as its own retry policy says, and no more often."""
    by_hand, converted = new_guest(), new_guest()
    for guest in (by_hand, converted):
        providers.plan(guest, "payment", "away", 2)
        providers.plan(guest, "badge", "away", 9)
    before = await ended(congress, InviteByHand.run, by_hand)
    after = await ended(congress, Invite.run, converted)
    for guest in (by_hand, converted):
        assert (providers.calls(guest, "payment"), providers.calls(guest, "badge")) == (3, 3)
    assert (providers.stands(by_hand), before[0][0]) == ([], "ActivityError")
    assert (providers.stands(converted), after[0][2]) == (
        [],
        "UndoIncomplete",
    )  # without a lookup nobody can tell
    assert "print_badge#1" in after[0][1]


@pytest.mark.release
async def test_charge_is_refunded_when_every_response_is_lost(
    congress: Client, ledger: Ledger, new_guest: Callable[[], str]
) -> None:
    """Nobody can tell whether the guest was charged; the refund does no harm, and runs, and the report says so."""
    guest = new_guest()
    providers.plan(guest, "payment", "lose", 9)
    handle = await congress.start_workflow(Invite.run, Guest(guest, 2), id=guest, task_queue="congress")
    with pytest.raises(WorkflowFailureError) as failed:
        await handle.result()
    assert (providers.stands(guest), type(failed.value.cause)) == ([], ActivityError)
    steps = {
        each.step: each
        for each in build_report_from_ledger(await Sagas(congress, ledger, "congress").view(handle)).steps
    }
    assert "the outcome of charge#1 is unknown" in str(steps["charge#1"].error)


async def test_undo_report_lists_unverified_steps_and_untracked_calls(
    congress: Client, ledger: Ledger, new_guest: Callable[[], str]
) -> None:
    """It says that nobody has compared, and names what ran and has no undo; the steps have the calls' names."""
    guest = new_guest()
    providers.plan(guest, "mail", "decline")
    handle = await congress.start_workflow(Invite.run, Guest(guest, 2), id=guest, task_queue="congress")
    with pytest.raises(WorkflowFailureError):
        await handle.result()
    view = await Sagas(congress, ledger, "congress").view(handle)
    report = SagaReport.model_validate(view.report)
    assert [step.step for step in report.steps] == [
        "reserve_seat#1",
        "charge#1",
        "Lodge#1",
        "print_badge#1",
        "Lodge#1/book_room#1",
    ]
    assert {step.restoration.grade.value for step in report.steps if step.restoration} == {"unverified"}
    assert report.beside == ["send_welcome"]


async def test_undo_of_terminated_workflow_reports_untracked_calls(
    congress: Client, new_guest: Callable[[], str]
) -> None:
    """The undo after it names that, too: the closed workflow still tells it."""
    guest = new_guest()
    providers.plan(guest, "mail", "slow")
    with providers.delay_slow_calls(guest):
        handle = await congress.start_workflow(Invite.run, Guest(guest, 2), id=guest, task_queue="congress")
        await eventually(lambda: providers.calls(guest, "mail") > 0)
        await handle.terminate()
    order = UndoSagaInput(
        saga=f"{guest}/{handle.first_execution_run_id}", who="a test", why="terminated", task_queue="congress"
    )
    report = await (await start_undo(congress, order, join=True)).result()
    assert (report.outcome, report.beside) == (Outcome.UNDONE, ["send_welcome"])


@pytest.mark.parametrize("undoable_only", [True, False])
async def test_untracked_call_in_child_is_reported_or_rejected(
    congress: Client, ledger: Ledger, new_guest: Callable[[], str], undoable_only: bool
) -> None:
    """The saga around it names that, or refuses it before it is done."""
    guest = new_guest()
    handle = await congress.start_workflow(
        GreetAndLeave.run, args=[Guest(guest, 2), undoable_only], id=guest, task_queue="congress"
    )
    with pytest.raises(WorkflowFailureError) as failed:
        await handle.result()
    assert providers.stands(guest) == ([] if undoable_only else ["mail"])
    if undoable_only:
        assert "send_welcome was not started: it has no undo" in get_cause_message(failed.value.cause)
    else:
        report = build_report_from_ledger(await Sagas(congress, ledger, "congress").view(handle))
        assert report.beside == ["send_welcome"]
        console = Console(record=True, file=io.StringIO())
        console.print(render_report(report))
        assert "(not undone):\n  send_welcome" in console.export_text()


async def test_undo_preview_without_lookup_shows_summary_and_no_conflict(congress: Client) -> None:
    """A step is said in its workflow's words; without a lookup nobody is told of a change that nobody saw."""
    guest = f"ada-{uuid.uuid4().hex[:8]}"
    handle = await congress.start_workflow(Invite.run, Guest(guest, 2), id=guest, task_queue="congress")
    await handle.result()
    foreseen: SagaUndoPreview = await congress.execute_workflow(
        PREVIEW_UNDO_WORKFLOW,
        PreviewUndoInput(saga=f"{guest}/{handle.first_execution_run_id}", task_queue="congress"),
        id=f"preview/{guest}",
        task_queue=OPERATIONS_QUEUE,
        result_type=SagaUndoPreview,
    )
    said = {step.step: (step.summary, step.found, step.conflict) for step in foreseen.steps}
    assert said["charge#1"] == (f"activity.charge guest={guest} cents=4200", None, False)


async def test_cancellation_awaits_and_undoes_in_flight_call(
    congress: Client, new_guest: Callable[[], str]
) -> None:
    """The call that is under way is waited for, and undone too; by hand it stands."""
    guest = new_guest()
    providers.plan(guest, "payment", "slow")
    with providers.delay_slow_calls(guest):
        handle = await congress.start_workflow(Invite.run, Guest(guest, 2), id=guest, task_queue="congress")
        await eventually(lambda: providers.calls(guest, "payment") > 0)
        await handle.cancel()
    with pytest.raises(WorkflowFailureError):
        await asyncio.wait_for(handle.result(), 60)
    assert (await handle.describe()).status is WorkflowExecutionStatus.CANCELED
    assert providers.stands(guest) == []


async def test_call_on_other_task_queue_is_undone_by_that_queue(
    congress: Client, stack_environment: dict[str, str], ledger_dsn: str, new_guest: Callable[[], str]
) -> None:
    """The workers that do it undo it, too; those of the workflow need not have it."""
    guest, address = new_guest(), congress.service_client.config.target_host
    clients = [
        await Client.connect(
            address, plugins=[RescindPlugin(ledger=ledger_dsn, sweeping=None, operations=False)]
        )
        for _ in range(2)
    ]
    async with (
        Worker(clients[0], task_queue="guests", workflows=[PayAtTheBank]),
        Worker(clients[1], task_queue="bank", activities=[charge, refund]),
    ):
        with pytest.raises(WorkflowFailureError) as failed:
            await clients[0].execute_workflow(
                PayAtTheBank.run, Guest(guest, 2), id=guest, task_queue="guests"
            )
    assert seen(failed.value.cause) == [["ApplicationError", "the guest has left", "Left", True, []]]
    assert (providers.calls(guest, "payment"), providers.stands(guest)) == (1, [])
