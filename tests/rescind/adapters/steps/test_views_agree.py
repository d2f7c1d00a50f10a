"""The views agree on a possible duplicate, on a workflow retry that succeeded, and on a step that was not approved."""

import uuid
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.client import WorkflowFailureError

from rescind import (
    Absent,
    Applied,
    Call,
    Grade,
    Outcome,
    Receipt,
    Restoration,
    Result,
    Risk,
    Saga,
    SagaReport,
    StepFailed,
    Tool,
    get_saga_report,
    undoable_remote,
)
from rescind._core.contract._sentences import POSSIBLE_DUPLICATE_MESSAGE
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.ledger._search import LabeledSaga, SagaSearch
from rescind._core.saga._registry import QUERY
from rescind._operator._formatting import format_step_note
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import (
    BODIES,
    SECOND,
    App,
    Body,
    RunBody,
    call,
    get_outcome,
    in_saga,
    retries,
)
from tests.rescind.adapters.steps.bank import Bank, charge
from tests.rescind.adapters.steps.test_saga_report import CREATE, Item, create_item, fail, start_child
from tests.rescind.sagas import Handle, eventually, until

pytestmark = pytest.mark.release


async def read_views(ledger: Ledger, handle: Handle) -> tuple[list[SagaReport], LabeledSaga]:
    """Return the reports of a workflow's only saga, and its row in lists."""
    reports = [await handle.query(QUERY, result_type=SagaReport), await get_saga_report(handle)]
    try:
        await handle.result()
    except WorkflowFailureError as error:
        reports += map(SagaReport.model_validate, getattr(error.cause, "details", ())[:1])
    (saga,) = await ledger.sagas_of(handle.id)
    views = await ledger.show(saga.id), (await ledger.browse_saga(saga.id, 100)).view
    (listed,) = await SagaSearch(ledger).describe([saga.id])
    return [*reports, *map(build_report_from_ledger, views)], listed


async def assert_duplicate(ledger: Ledger, handle: Handle, *, expected: bool) -> None:
    reports, listed = await read_views(ledger, handle)
    assert listed.has_possible_duplicate is expected
    web_ui = await handle.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
    assert (POSSIBLE_DUPLICATE_MESSAGE in web_ui.current_details) is expected
    for report in reports:
        (step,) = report.steps
        assert step.has_possible_duplicate is expected
        assert (POSSIBLE_DUPLICATE_MESSAGE in format_step_note(step)) is expected


@pytest.mark.release
@pytest.mark.parametrize(
    ("faults", "is_idempotent", "fails", "expected"),
    [
        (["response lost"], False, False, True),
        (["request lost"], True, False, False),
        (["request lost"], True, True, False),
    ],
)
async def test_views_agree_on_a_retried_activity(
    app: App, ledger: Ledger, faults: list[str], *, is_idempotent: bool, fails: bool, expected: bool
) -> None:
    bank = Bank(*faults)
    if is_idempotent:
        bank.declare(idempotent=True)
    else:
        bank.declare_hasty_retry()
    async with app.serve(*bank.activities):
        await get_outcome(handle := await app.start(in_saga(charge, fail=fails)))
        await assert_duplicate(ledger, handle, expected=expected)
    assert len(bank.payments) == (not fails) + expected


@pytest.mark.parametrize(("attempts", "expected"), [(1, False), (2, True)])
async def test_views_agree_on_a_step_that_the_lookup_settled(
    app: App, ledger: Ledger, attempts: int, *, expected: bool
) -> None:
    async def find_late() -> str | None:
        return None if bank.script else await bank.find_by_key()

    (bank := Bank(*["response lost"] * attempts)).declare(
        lookup=find_late, lookup_by_key=True, retry_in_flight=True
    )
    async with app.serve(*bank.activities):
        await (
            handle := await app.start(
                in_saga(lambda: charge(retry_policy=retries(attempts), heartbeat_timeout=60 * SECOND))
            )
        ).result()
        await assert_duplicate(ledger, handle, expected=expected)
    assert len(bank.payments) == attempts


@pytest.mark.parametrize("fails", [False, True])
async def test_views_agree_on_a_quick_step_until_its_undo_is_verified(
    app: App, ledger: Ledger, *, fails: bool
) -> None:
    @activity.defn
    async def add(_: Call[Item]) -> Result:
        items.append("item")
        if len(items) == 1:
            raise ConnectionError("response lost")
        return Result()

    @activity.defn
    async def clear(_: Receipt[Item, Result]) -> Restoration:
        items.clear()
        return Restoration.exact()

    @activity.defn
    async def find_late(_: Call[Item]) -> Applied[Result] | Absent:
        return Applied(result=Result()) if len(items) > 1 else Absent()

    async def body() -> None:
        async with Saga() as saga:
            await saga.step(tool, Item())
            await (fail() if fails else saga.commit())

    items: list[str] = []
    functions = {"forward": add, "compensate": clear, "lookup": find_late}
    options = {
        "is_reversible": True,
        "quick": True,
        "retry_in_flight": True,
        "max_provider_delay": 0 * SECOND,
    }
    tool = Tool(name="shop.add", description="Add an item.", **functions, **options)
    async with app.serve(tools=[tool], cache=10):
        await get_outcome(handle := await app.start(body))
        await assert_duplicate(ledger, handle, expected=not fails)
    assert len(items) == (0 if fails else 2)


async def test_retried_remote_step_is_no_duplicate_because_it_must_be_idempotent(
    app: App, ledger: Ledger
) -> None:
    @activity.defn
    async def reserve() -> None:
        if activity.info().attempt == 1:
            raise ConnectionError("response lost")

    undoable_remote("reserve", undo="release", idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(reserve):
        body = in_saga(lambda: call("reserve", schedule_to_close_timeout=60 * SECOND))
        await (handle := await app.start(body)).result()
        await assert_duplicate(ledger, handle, expected=False)


SEND = Tool(name="shop.send", description="Send.", forward=create_item, is_reversible=False, risk=Risk.HIGH)


@pytest.mark.release
@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("error", ["rejected by ada: too early", "the approval request has expired"])
async def test_views_agree_on_a_step_that_was_not_approved(
    app: App, ledger: Ledger, error: str, *, commits: bool
) -> None:
    async def body() -> None:
        async with Saga(approval_within=SECOND if "expired" in error else 600 * SECOND) as saga:
            await charge()
            with suppress(*[StepFailed] * commits):
                await saga.step(SEND, Item())
            await charge()
            await saga.commit()

    async def is_waiting() -> bool:
        return any(handle.id in gate.saga for gate in await ledger.gates())

    (bank := Bank()).declare()
    async with app.serve(*bank.activities, tools=[SEND]):
        handle = await app.start(body)
        if "rejected" in error:
            await until(is_waiting)
            await handle.execute_update("reject", {"step": "send#1", "who": "ada", "note": "too early"})
        await get_outcome(handle)
        reports, listed = await read_views(ledger, handle)
    names = ["charge#1", "send#1", "charge#2"] if commits else ["charge#1", "send#1"]
    assert listed.effects == len(names)
    for report in reports:
        assert [step.step for step in report.steps] == names
        step = report.steps[1]
        expected = ("shop.send", "absent", error, None if commits else "NOT_NEEDED")
        assert (step.tool, step.state, step.error, step.compensation) == expected


async def run_order(*, fails: bool, key: str = "order", item: Item | None = None, **options: Any) -> None:
    async with Saga(key=key, **options) as saga:
        await (saga.step(CREATE, item) if item else charge())
        await (fail() if fails else saga.commit())


def retried(first: Body, second: Body | None = None) -> Body:
    """Return a workflow whose first attempt runs `first` and fails. By default, its retry commits the order."""

    async def run() -> None:
        if workflow.info().attempt > 1:
            return await (second() if second else run_order(fails=False))
        await first()
        return fail()

    return run


async def start_with_retries(app: App, body: Body, **options: Any) -> Handle:
    BODIES[name := str(uuid.uuid4())] = body
    options = {"retry_policy": retries(2)} | options
    return await app.client.start_workflow(RunBody.run, id=name, task_queue=app.queue, **options)


def undone(**options: Any) -> Callable[[], Any]:
    return lambda: run_order(fails=True, **options)


RETRIES = {
    "undone": (retried(undone(item=Item())), Outcome.COMPLETED, Outcome.COMPLETED),
    "stuck": (retried(undone(item=Item(can_delete=False))), Outcome.INCOMPLETE, Outcome.INCOMPLETE),
    "another key": (retried(undone(key="other")), Outcome.INCOMPLETE, Outcome.COMPLETED),
    "undone twice": (retried(undone(), undone()), Outcome.UNDONE, Outcome.UNDONE),
    "committed first": (
        retried(lambda: run_order(fails=False), undone(once=False)),
        Outcome.INCOMPLETE,
        Outcome.INCOMPLETE,
    ),
    "child": (
        retried(lambda: start_child(in_saga(charge, fail=True)), lambda: start_child(in_saga(charge))),
        Outcome.COMPLETED,
        None,
    ),
}


@pytest.mark.release
@pytest.mark.parametrize("case", RETRIES)
async def test_retry_supersedes_only_an_undone_saga_with_its_key(app: App, case: str) -> None:
    body, outcome, outcome_by_key = RETRIES[case]
    (bank := Bank()).declare()
    async with app.serve(*bank.activities, tools=[CREATE], cache=10):
        await get_outcome(started := await start_with_retries(app, body))
        for handle in (started, app.client.get_workflow_handle(started.id)):
            report, by_key = await get_saga_report(handle), await get_saga_report(handle, key="order")
            assert (report.outcome, by_key and by_key.outcome) == (outcome, outcome_by_key)


async def test_retry_keeps_what_could_not_be_checked_of_the_first_attempt(app: App) -> None:
    @activity.defn
    async def ship() -> None:
        fail()

    async def first() -> None:
        async with Saga(key="order"):
            await charge()
            await call("ship", retry_policy=retries(1))

    (bank := Bank()).declare()
    async with app.serve(*bank.activities, ship):
        await (handle := await start_with_retries(app, retried(first))).result()
    report = await get_saga_report(handle)
    assert (report.outcome, report.grades, report.beside) == (Outcome.COMPLETED, [Grade.UNVERIFIED], ["ship"])


async def test_retry_does_not_hide_an_attempt_that_timed_out_with_an_effect(app: App) -> None:
    async def first() -> None:
        async with Saga(key="order"):
            await charge()
            await workflow.wait_condition(lambda: False)

    async def second() -> None:
        async with Saga(key="order", once=False) as saga:  # by default it would wait for the first one's undo
            await saga.commit()

    (bank := Bank()).declare()
    async with app.serve(*bank.activities, cache=10):
        started = await start_with_retries(app, retried(first, second), run_timeout=5 * SECOND)
        await started.result()
    report = await get_saga_report(app.client.get_workflow_handle(started.id), key="order")
    assert (report.outcome, len(report.left), len(bank.payments)) == (Outcome.INCOMPLETE, 1, 1)


async def test_cron_run_does_not_supersede_the_one_before(app: App) -> None:
    async def body() -> None:
        if workflow.has_last_completion_result():
            committed.append(True)
            await workflow.wait_condition(lambda: False)
        await run_order(fails=not workflow.info().continued_run_id)

    committed: list[bool] = []
    (bank := Bank()).declare()
    async with app.serve(*bank.activities, cache=10):
        handle = await start_with_retries(app, body, retry_policy=None, cron_schedule="@every 1s")
        await eventually(lambda: committed)
        report = await get_saga_report(handle, key="order")
        await handle.terminate()
    assert (report.outcome, "committed, but" in report.error) == (Outcome.INCOMPLETE, True)
