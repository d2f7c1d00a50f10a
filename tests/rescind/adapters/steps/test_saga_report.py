"""`get_saga_report` agrees with the provider however a workflow ends, without a worker, the plugin or the ledger."""

import base64
import uuid
from contextlib import suppress
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ActivityError, ApplicationError, ChildWorkflowError

from rescind import (
    Call,
    Outcome,
    Receipt,
    Request,
    Restoration,
    Result,
    Saga,
    SagaReport,
    Tool,
    get_saga_report,
)
from rescind.cli import ExitCode, Server
from rescind.cli._watch import wait_for_saga_result
from rescind.evidence import Refused
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import (
    BODIES,
    SECOND,
    App,
    Body,
    RunBody,
    get_outcome,
    in_saga,
    pause,
    then_pause,
)
from tests.rescind.adapters.steps.bank import Bank, charge
from tests.rescind.sagas import Handle, Sagas
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci

KEYS = ",".join(f"{name}:{base64.b64encode(name[0].encode() * 32).decode()}" for name in ("one", "digest"))


class Item(Request):
    """An item whose undo succeeds or is refused."""

    can_delete: bool = True


@activity.defn
async def create_item(_: Call[Item]) -> Result:
    return Result()


@activity.defn
async def delete_item(receipt: Receipt[Item, Result]) -> Restoration:
    if not receipt.call.request.can_delete:
        raise Refused("in use")
    return Restoration.exact()


CREATE = Tool(
    name="shop.create",
    description="Create an item.",
    forward=create_item,
    compensate=delete_item,
    is_reversible=True,
    quick=True,
)


async def charge_twice() -> None:
    """The bank declines its second charge."""
    await charge()
    await charge()


def fail() -> None:
    raise ApplicationError("out of stock")


def start_child(body: Body) -> Any:
    BODIES[child_id := f"{workflow.info().workflow_id}-child"] = body
    return workflow.execute_child_workflow(RunBody.run, id=child_id)


async def tool_undone() -> None:
    async with Saga() as saga:
        await saga.step(CREATE, Item())
        fail()


async def tool_stuck() -> None:
    async with Saga() as saga:
        await saga.step(CREATE, Item(can_delete=False))
        fail()


async def failure_after_block() -> None:
    await in_saga(charge)()
    fail()


async def failure_after_final_commit() -> None:
    async with Saga() as saga:
        await charge()
        await saga.commit(final=True)
    fail()


async def failure_replaced() -> None:
    with suppress(ActivityError):
        await in_saga(charge_twice)()
    fail()


async def failure_of_child() -> None:
    with suppress(ChildWorkflowError):
        await start_child(in_saga(charge_twice))
    fail()


async def failure_of_child_saga() -> None:
    async with Saga() as saga:
        await saga.step(CREATE, Item(can_delete=False))
        BODIES[child_id := f"{workflow.info().workflow_id}-child"] = tool_undone
        await saga.child(RunBody.run, None, id=child_id)


async def stuck_saga_before_undone_saga() -> None:
    for key, can_delete in (("a", False), ("b", True)):
        with suppress(ApplicationError):
            async with Saga(key=key) as saga:
                await saga.step(CREATE, Item(can_delete=can_delete))
                fail()
    fail()


async def undone_saga_after_committed_saga() -> None:
    for key in "ab":
        async with Saga(key=key) as saga:
            await charge()
            await saga.commit()


async def continued_inside_block() -> None:
    async with Saga():
        await charge()
        workflow.continue_as_new()


async def continued_after_block() -> None:
    if workflow.info().continued_run_id:
        fail()
    await in_saga(charge)()
    workflow.continue_as_new()


async def read_as_stranger(app: App, handle: Handle) -> SagaReport | None:
    """Read the report through a client without the plugin, which knows only the workflow ID."""
    client = await Client.connect(app.address, namespace=app.namespace)
    return await get_saga_report(client.get_workflow_handle(handle.id))


@pytest.fixture
def bank() -> Bank:
    bank = Bank("", "declined")
    bank.declare(rejected=["Declined"])
    return bank


ENDINGS = [
    (tool_stuck, Outcome.INCOMPLETE, "out of stock", ["create#1"]),
    (failure_after_block, Outcome.INCOMPLETE, "out of stock", ["charge#1"]),
    (failure_replaced, Outcome.UNDONE, "declined", []),
    (tool_undone, Outcome.UNDONE, "out of stock", []),
    (in_saga(charge_twice), Outcome.UNDONE, "declined", []),
    (in_saga(charge), Outcome.COMPLETED, None, []),
    (failure_after_final_commit, Outcome.COMPLETED, None, []),
    (failure_of_child, Outcome.UNDONE, "declined", []),
    (failure_of_child_saga, Outcome.INCOMPLETE, "out of stock", ["create#1"]),
    (stuck_saga_before_undone_saga, Outcome.INCOMPLETE, "out of stock", ["create#1"]),
    (continued_inside_block, Outcome.UNDONE, "declined", []),
    (continued_after_block, Outcome.INCOMPLETE, "out of stock", ["charge#1"]),
]


@pytest.mark.release
@pytest.mark.parametrize(
    ("body", "outcome", "error", "left"),
    ENDINGS,
)
async def test_report_of_closed_workflow_needs_only_the_history(
    app: App, bank: Bank, body: Body, outcome: Outcome, error: str | None, left: list[str]
) -> None:
    async with app.serve(*bank.activities, tools=[CREATE], cache=10):
        await get_outcome(handle := await app.start(body))
    report = await get_saga_report(handle)
    assert (report.outcome, report.error, [step.step for step in report.left]) == (outcome, error, left)
    assert report.steps
    assert await read_as_stranger(app, handle) == report


async def committed_saga_after_undone_saga() -> None:
    with suppress(ApplicationError):
        async with Saga(key="a") as saga:
            await saga.step(CREATE, Item())
            fail()
    async with Saga(key="b") as saga:
        await charge()
        await saga.commit()
    fail()


async def undone_saga_around_committed_child() -> None:
    async with Saga():
        await start_child(in_saga(charge))
        await charge()


@pytest.mark.parametrize(
    ("body", "committed"),
    one_quick(
        [
            (undone_saga_after_committed_saga, "~a"),
            (committed_saga_after_undone_saga, "~b"),
            (undone_saga_around_committed_child, "-child"),
        ]
    ),
)
async def test_report_of_committed_and_undone_sagas_is_incomplete(
    app: App, bank: Bank, body: Body, committed: str
) -> None:
    async with app.serve(*bank.activities, tools=[CREATE], cache=10):
        await get_outcome(handle := await app.start(body))
    report = await get_saga_report(handle)
    assert (report.outcome, len(report.left), len(bank.payments)) == (Outcome.INCOMPLETE, 1, 1)
    assert report.error.startswith(f"{handle.id}{committed} committed, but {handle.id}")


@pytest.mark.parametrize("other", one_quick(["committed", "stuck"]))
async def test_watch_with_ledger_is_not_clean_if_another_saga_has_effects(
    app: App, bank: Bank, ledger_dsn: str, other: str
) -> None:
    async def body() -> None:
        with suppress(ApplicationError):
            async with Saga(key="kept") as saga:
                await saga.step(CREATE, Item(can_delete=False))
                if other == "committed":
                    await saga.commit()
        await in_saga(charge, fail=True)()

    async with app.serve(*bank.activities, tools=[CREATE], cache=10):
        finished = await wait_for_saga_result(
            Server(app.client, "", ledger=ledger_dsn), await app.start(body)
        )
    assert (finished.code, len(finished.report.left), bank.payments) == (ExitCode.NOT_CLEAN, 1, {})


async def test_report_by_key_is_of_that_saga_alone(app: App, bank: Bank) -> None:
    async with app.serve(*bank.activities, cache=10):
        await get_outcome(handle := await app.start(undone_saga_after_committed_saga))
    reports = [await get_saga_report(handle, key=key) for key in "abc"]
    assert [report and report.outcome for report in reports] == [Outcome.COMPLETED, Outcome.UNDONE, None]


@pytest.mark.release
async def test_report_by_key_needs_no_run_before_that_saga(app: App) -> None:
    async def one_saga_per_run() -> None:
        runs.append(workflow.info().run_id)
        async with Saga(key=f"order {len(runs)}") as saga:
            await saga.step(CREATE, Item())
            await saga.commit()
        if len(runs) < 3:
            workflow.continue_as_new()

    runs: list[str] = []
    async with app.serve(tools=[CREATE], cache=10):
        await get_outcome(started := await app.start(one_saga_per_run))
    handle = app.client.get_workflow_handle(started.id)
    # The server deletes a run only after a delay, so the client pretends that the first one has expired.
    service = app.client.workflow_service
    fetch = service.get_workflow_execution_history

    async def fetch_unless_expired(request: Any, **options: Any) -> Any:
        if request.execution.run_id == runs[0]:
            request.execution.run_id = str(uuid.uuid4())
        return await fetch(request, **options)

    service.get_workflow_execution_history = fetch_unless_expired
    reports = [await get_saga_report(handle, key=key) for key in ("order 3", "order 2", "order 1", None)]
    assert [report.outcome for report in reports] == [Outcome.COMPLETED] * 2 + [Outcome.INCOMPLETE] * 2


@pytest.mark.parametrize("has_other_saga", one_quick([False, True]))
async def test_report_after_reset_to_before_the_saga_is_incomplete(
    app: App, bank: Bank, ledger: Ledger, has_other_saga: bool
) -> None:
    async def body() -> None:
        await workflow.sleep(SECOND / 100)
        if not bank.payments:
            await in_saga(then_pause(charge))()
        if has_other_saga:
            async with Saga(key="other") as saga:
                await saga.step(CREATE, Item())
                fail()
        fail()

    async with app.serve(*bank.activities, tools=[CREATE], cache=10):
        first = await app.start(body)
        sagas = Sagas(app.client, ledger, app.queue)
        await sagas.until(first, "activity_task_completed")
        await get_outcome(second := await sagas.reset_to(first, 4))
    report = await get_saga_report(second)
    assert (report.outcome, [step.step for step in report.left]) == (Outcome.INCOMPLETE, ["charge#1"])
    assert await get_saga_report(first) == report


async def test_report_without_a_saga_is_none(app: App) -> None:
    async with app.serve():
        await get_outcome(failed := await app.start(fail))
        terminated = await app.start_paused(pause)
        await terminated.terminate()
        assert (await get_saga_report(failed), await get_saga_report(terminated)) == (None, None)


@pytest.mark.parametrize(
    ("end", "outcome", "payments"), [("cancel", Outcome.CANCELED, 0), ("terminate", Outcome.INCOMPLETE, 1)]
)
async def test_report_after_outside_stop_matches_the_payments(
    app: App, bank: Bank, end: str, outcome: Outcome, payments: int
) -> None:
    async with app.serve(*bank.activities):
        handle = await app.start_paused(in_saga(then_pause(charge)))
        assert (await get_saga_report(handle)).outcome is Outcome.RUNNING
        await getattr(handle, end)()
        await get_outcome(handle)
    report = await read_as_stranger(app, handle)
    assert (report.outcome, len(report.left), len(bank.payments)) == (outcome, payments, payments)


@pytest.mark.release
async def test_report_after_timeout_without_steps_or_worker_is_incomplete(app: App) -> None:
    async with app.serve():
        BODIES[app.queue] = in_saga(pause)
        handle = await app.client.start_workflow(
            RunBody.run, id=app.queue, task_queue=app.queue, execution_timeout=20 * SECOND
        )
        await get_outcome(handle)
    assert (await get_saga_report(handle)).outcome is Outcome.INCOMPLETE


async def test_report_with_reused_workflow_id_is_of_the_handles_run(app: App, bank: Bank) -> None:
    async with app.serve(*bank.activities):
        await get_outcome(first := await app.start(in_saga(charge_twice)))
        await app.client.execute_workflow(RunBody.run, id=first.id, task_queue=app.queue)
    assert (await get_saga_report(first)).outcome is Outcome.UNDONE


async def test_report_after_quick_steps_comes_from_the_failure_or_a_worker(app: App) -> None:
    async def caught() -> None:
        with suppress(ApplicationError):
            await tool_undone()
        fail()

    async with app.serve(tools=[CREATE], cache=10, quick_steps=True):
        await get_outcome(raised := await app.start(tool_undone))
        await get_outcome(replaced := await app.start(caught))
        assert (await get_saga_report(replaced)).outcome is Outcome.UNDONE
    assert (await get_saga_report(raised)).outcome is Outcome.UNDONE


async def test_encrypted_report_is_clean_only_with_the_keys(app: App, bank: Bank) -> None:
    async with app.serve(*bank.activities, keys=KEYS):
        await get_outcome(handle := await app.start(in_saga(charge_twice)))
    report = await get_saga_report(handle)
    assert (report.outcome, report.error) == (Outcome.UNDONE, "declined")
    assert (await read_as_stranger(app, handle)).outcome is Outcome.INCOMPLETE
