"""A beginner's mistake stops before any effect, or is logged, with a message that names the fix."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner, Worker
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner, SandboxRestrictions

from rescind import (
    Outcome,
    RescindPlugin,
    Risk,
    Saga,
    Tool,
    ToolRefused,
    get_saga_report,
    idempotency_key,
    saga_part,
    undoable,
    undoable_remote,
)
from rescind._core.adapters._undoable import CHILD_SAGA_WORKFLOWS
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.ledger._search import SagaFilter, SagaSearch
from rescind._core.saga import _step
from rescind._operator._formatting import format_step_note
from rescind._temporal_compat import get_workflow_run_method
from rescind.ledger import Ledger
from tests.rescind.adapters.steps import forgetful_workflows
from tests.rescind.adapters.steps.app import SECOND, App, RunBody, call, get_outcome, in_saga, pause
from tests.rescind.adapters.steps.bank import Bank, charge
from tests.rescind.adapters.steps.test_saga_report import CREATE, Item, create_item, delete_item
from tests.rescind.sagas import Handle
from tests.support.cases import one_quick


async def wait_for_task_failure(handle: Handle) -> str:
    async for event in handle.fetch_history_events(wait_new_event=True):
        if message := event.workflow_task_failed_event_attributes.failure.message:
            return message
    pytest.fail("the workflow closed without a failed task")


def list_logged(caplog: pytest.LogCaptureFixture, *words: str) -> list[str]:
    warnings = (record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING)
    return [message for message in warnings if all(word in message for word in words)]


@pytest.fixture
def bank() -> Bank:
    bank = Bank()
    bank.declare()
    return bank


PASSTHROUGH = SandboxRestrictions.default.with_passthrough_modules("tests", "rescind")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("definition", "runner"),
    one_quick(
        [
            (forgetful_workflows.Pay, SandboxedWorkflowRunner()),
            (forgetful_workflows.Pay, SandboxedWorkflowRunner(restrictions=PASSTHROUGH)),
            (forgetful_workflows.Pay, UnsandboxedWorkflowRunner()),
            (forgetful_workflows.PayUnsandboxed, SandboxedWorkflowRunner()),
        ]
    ),
    ids=["imports passed through", "passthrough modules", "unsandboxed runner", "sandboxed=False"],
)
async def test_saga_without_plugin_fails_its_task_before_any_effect(
    app: App, bank: Bank, definition: Any, runner: Any
) -> None:
    client = await Client.connect(app.address, namespace=app.namespace)
    async with Worker(
        client,
        task_queue=app.queue,
        workflows=[definition],
        activities=bank.activities,
        workflow_runner=runner,
        workflow_failure_exception_types=[Exception],
    ):
        handle = await client.start_workflow(definition.run, id=app.queue, task_queue=app.queue)
        assert "RescindPlugin" in await wait_for_task_failure(handle)
        await handle.terminate()
    assert bank.payments == {}


@pytest.mark.release
async def test_open_saga_waits_on_worker_without_plugin_and_then_continues(app: App, bank: Bank) -> None:
    async def body() -> None:
        await pause()
        await charge()

    async with app.serve(*bank.activities):
        handle = await app.start_paused(in_saga(body))
    async with app.serve(*bank.activities, tools=None):
        await handle.signal(RunBody.resume)
        assert "RescindPlugin" in await wait_for_task_failure(handle)
    assert bank.payments == {}
    async with app.serve(*bank.activities):
        await handle.result()
    assert len(bank.payments) == 1


def run_step(tool: Any, request: Any) -> Callable[[], Any]:
    async def body() -> None:
        async with Saga() as saga:
            await saga.step(tool, request)
            await saga.commit()

    return body


@pytest.mark.ci
async def test_saga_of_tools_replays_with_and_without_plugin(app: App) -> None:
    async with app.serve(tools=[CREATE]):
        await (handle := await app.start(run_step(CREATE, Item()))).result()
    for options in ({"plugins": [RescindPlugin()]}, {"data_converter": pydantic_data_converter}):
        replayer = Replayer(workflows=[RunBody], workflow_runner=UnsandboxedWorkflowRunner(), **options)
        await replayer.replay_workflow(await handle.fetch_history())


@pytest.mark.release
async def test_activity_worker_without_plugin_is_named_in_the_log(
    app: App, bank: Bank, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_step, "_PROMPT_ATTEMPTS", 1)
    plain, queue = await Client.connect(app.address, namespace=app.namespace), f"{app.queue}-bank"
    async with app.serve(), Worker(plain, task_queue=queue, activities=bank.activities):
        assert await app.run(in_saga(lambda: call("charge", "ada", task_queue=queue))) == "ActivityError"
    assert bank.payments == {}
    assert list_logged(caplog, "charge#1", "RescindPlugin")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("tool", "request_value", "fix"),
    one_quick(
        [
            (create_item, Item(), "workflow.execute_activity"),
            ("shop.create", Item(), "Tool(...)"),
            (None, Item(), "Tool(...)"),
            (CREATE, {"can_delete": True}, "Item(...)"),
        ]
    ),
    ids=["activity", "name", "None", "dict"],
)
async def test_step_with_wrong_argument_is_refused(app: App, tool: Any, request_value: Any, fix: str) -> None:
    async with app.serve(tools=[CREATE]):
        with pytest.raises(WorkflowFailureError) as failed:
            await (await app.start(run_step(tool, request_value))).result()
    assert (failed.value.cause.type, failed.value.cause.cause.type) == ("SagaUndone", "SagaRefused")
    assert fix in failed.value.cause.message


@pytest.mark.release
async def test_step_with_activity_options_is_refused(app: App) -> None:
    async def body() -> None:
        async with Saga() as saga:
            await saga.step(create_item, args=[Item()])

    async with app.serve():
        with pytest.raises(WorkflowFailureError) as failed:
            await (await app.start(body)).result()
    assert "workflow.execute_activity" in failed.value.cause.message


@pytest.mark.ci
async def test_commit_without_entering_the_block_is_refused(app: App) -> None:
    async with app.serve():
        with pytest.raises(WorkflowFailureError) as failed:
            await (await app.start(lambda: Saga().commit())).result()
    assert "async with Saga()" in failed.value.cause.message


@saga_part
@workflow.defn(sandboxed=False)
class ChargeAsPart:
    """Charges in its parent's saga, if it has one."""

    @workflow.run
    async def run(self) -> None:
        await charge()


@workflow.defn(sandboxed=False)
class ChargeUndeclared:
    """Only its parent's process declares it as a part."""

    @workflow.run
    async def run(self, result: Any) -> Any:
        await charge()
        return result


CHILD_SAGA_WORKFLOWS.add("ChargeUndeclared")


@pytest.mark.ci
async def test_saga_part_without_plugin_waits_only_as_a_child_saga(app: App, bank: Bank) -> None:
    plain, queue = await Client.connect(app.address, namespace=app.namespace), f"{app.queue}-part"

    async def body() -> None:
        child = await workflow.start_child_workflow(ChargeAsPart.run, id=queue, task_queue=queue)
        workflow.instance().is_paused = True
        await child

    async with (
        app.serve(),
        Worker(plain, task_queue=queue, workflows=[ChargeAsPart], activities=bank.activities),
    ):
        handle = await app.start_paused(in_saga(body))
        assert "RescindPlugin" in await wait_for_task_failure(plain.get_workflow_handle(queue))
        await handle.terminate()
        assert bank.payments == {}
        await plain.execute_workflow(ChargeAsPart.run, id=f"{queue}-alone", task_queue=queue)
    assert len(bank.payments) == 1


def test_saga_part_declared_repeatedly_wraps_its_workflow_once() -> None:
    before = get_workflow_run_method(ChargeAsPart)
    assert get_workflow_run_method(saga_part(ChargeAsPart)) is before


@saga_part
@workflow.defn(sandboxed=False)
class DelegateCharge:
    """Starts `ChargeUndeclared` on another task queue."""

    @workflow.run
    async def run(self, queue: str) -> None:
        await workflow.execute_child_workflow(ChargeUndeclared.run, "paid", task_queue=queue)


@pytest.mark.release
async def test_grandchild_that_completes_without_plugin_leaves_the_undo_incomplete(
    app: App, bank: Bank
) -> None:
    plain, queue = await Client.connect(app.address, namespace=app.namespace), f"{app.queue}-part"
    body = in_saga(
        lambda: workflow.execute_child_workflow(DelegateCharge.run, queue, task_queue=f"{queue}-mid")
    )
    async with (
        app.serve(),
        Worker(app.client, task_queue=f"{queue}-mid", workflows=[DelegateCharge], activities=bank.activities),
        Worker(plain, task_queue=queue, workflows=[ChargeUndeclared], activities=bank.activities),
    ):
        await get_outcome(handle := await app.start(body))
    assert ((await get_saga_report(handle)).outcome, len(bank.payments)) == (Outcome.INCOMPLETE, 1)


@pytest.mark.parametrize("result", one_quick([None, "paid", {"result": 1}]))
async def test_child_that_completes_without_plugin_leaves_the_undo_incomplete(
    app: App, bank: Bank, ledger: Ledger, result: Any
) -> None:
    plain, queue = await Client.connect(app.address, namespace=app.namespace), f"{app.queue}-part"
    body = in_saga(lambda: workflow.execute_child_workflow(ChargeUndeclared.run, result, task_queue=queue))
    worker = Worker(plain, task_queue=queue, workflows=[ChargeUndeclared], activities=bank.activities)
    async with app.serve(), worker:
        with pytest.raises(WorkflowFailureError) as failed:
            await (handle := await app.start(body)).result()
    assert (failed.value.cause.type, len(bank.payments)) == ("UndoIncomplete", 1)
    assert "RescindPlugin" in failed.value.cause.details[0]["steps"][0]["error"]
    assert any(handle.id in unresolved.id for unresolved in await ledger.desk(limit=1_000))


@pytest.mark.release
@pytest.mark.parametrize("has_activities", [True, False])
async def test_step_of_missing_tool_is_logged_and_runs_after_a_deploy(
    app: App, bank: Bank, caplog: pytest.LogCaptureFixture, *, has_activities: bool
) -> None:
    activities = bank.activities if has_activities else []
    async with app.serve(*activities):
        handle = await app.start(run_step(CREATE, Item()))
        async for event in handle.fetch_history_events(wait_new_event=True):
            if event.HasField("activity_task_scheduled_event_attributes"):
                break
    assert list_logged(caplog, "shop.create", "RescindPlugin")
    async with app.serve(*activities, tools=[CREATE]):
        assert await get_outcome(handle) is None


@pytest.mark.ci
@pytest.mark.parametrize("is_caught", [False, True])
async def test_value_error_in_block_is_explained_only_if_it_pauses_the_saga(
    app: App, bank: Bank, caplog: pytest.LogCaptureFixture, *, is_caught: bool
) -> None:
    async def body() -> None:
        with suppress(*[ValueError] * is_caught):
            async with Saga():
                await charge()
                raise ValueError("no such customer")

    async with app.serve(*bank.activities):
        handle = await app.start(body)
        await (handle.result() if is_caught else wait_for_task_failure(handle))
    if not is_caught:
        await handle.terminate()
    explanations = list_logged(caplog, "paused", "ApplicationError", "failure_exception_types=[ValueError]")
    assert bool(explanations) == bool(bank.payments) == (not is_caught)


@pytest.mark.ci
@pytest.mark.parametrize("kind", one_quick(["local", "remote"]))
async def test_undoable_call_outside_block_runs_and_warns_once(
    app: App, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    calls, name = [], f"notify_{kind}"

    @activity.defn(name=name)
    async def notify() -> None:
        calls.append(name)

    async def body() -> None:
        await asyncio.gather(call(name), call(name))

    if kind == "local":
        undoable(notify, undo=lambda: None, idempotent=True, undo_idempotent=True, creates=True)
    else:
        undoable_remote(name, undo="retract", idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(notify):
        await app.run(body)
        await app.run(body)
    assert (len(calls), len(list_logged(caplog, name, "not be undone", "Saga()"))) == (4, 1)


@pytest.mark.ci
async def test_lookup_that_returns_a_bool_is_named_at_start_up_and_in_the_report(
    app: App, caplog: pytest.LogCaptureFixture
) -> None:
    async def is_charged() -> bool:
        return idempotency_key() in bank.payments.values()

    (bank := Bank()).declare(lookup=is_charged, idempotent=True)
    async with app.serve(*bank.activities):
        assert list_logged(caplog, "charge", "bool", "None")
        await get_outcome(handle := await app.start(in_saga(charge, fail=True)))
    report = await get_saga_report(handle)
    assert (report.outcome, report.is_fully_undone) == (Outcome.UNDONE, False)
    assert "must return None" in report.steps[0].restoration.detail


@pytest.mark.ci
async def test_lock_without_its_tuple_is_logged_once(app: App, caplog: pytest.LogCaptureFixture) -> None:
    async def lock(names: Any) -> None:
        async with Saga(locks=names) as saga:
            await saga.commit(final=True)

    async with app.serve():
        for names, count in [([("orders", "17"), "stock", "crm/17"], 0), *[(["orders", "17"], 1)] * 2]:
            assert await app.run(partial(lock, names)) is None
            assert len(list_logged(caplog, "locks=[('orders', order)]")) == count
        with pytest.raises(WorkflowFailureError) as failed:
            await (await app.start(partial(lock, ["orders", 17]))).result()
    assert "tuple" in failed.value.cause.message


@pytest.mark.ci
async def test_return_without_a_commit_names_rollback(app: App, bank: Bank) -> None:
    async def body() -> None:
        async with Saga():
            await charge()

    async with app.serve(*bank.activities):
        await get_outcome(handle := await app.start(body))
    assert "saga.rollback()" in (await get_saga_report(handle)).error


@pytest.mark.ci
@pytest.mark.parametrize(
    ("fault", "is_idempotent"), [("response lost", False), ("", False), ("request lost", True)]
)
async def test_possible_duplicate_in_a_committed_saga_is_listed(
    app: App, ledger: Ledger, fault: str, *, is_idempotent: bool
) -> None:
    bank = Bank(fault)
    if is_idempotent:
        bank.declare(idempotent=True)
    else:
        bank.declare_hasty_retry()
    async with app.serve(*bank.activities):
        await (handle := await app.start(in_saga(charge))).result()
    (saga,) = await SagaSearch(ledger).find(SagaFilter(reference=handle.id), 1)
    (step,) = build_report_from_ledger(await ledger.show(saga.id)).steps
    is_duplicated = len(bank.payments) == 2
    assert (saga.has_possible_duplicate, bool(format_step_note(step))) == (is_duplicated, is_duplicated)
    assert saga.status_text == ("done, possible duplicate" if fault == "response lost" else "done")


def declare_tool(**options: Any) -> None:
    Tool(name="shop.create", description="Create.", forward=create_item, **options)


def declare_charge(*args: Any, **options: Any) -> None:
    undoable(Bank.charge, *args, **options)


def declare_undo(**options: Any) -> None:
    stated = {"idempotent": False, "undo_idempotent": False, "creates": True}
    by_name = {"lookup_by_key": False} if "lookup" in options else {}
    declare_charge(undo=refund, **stated | by_name | options)


def declare_remote(**options: Any) -> None:
    undoable_remote("Charge", idempotent=True, **options)


def refund(customer: str) -> None: ...


@pytest.mark.parametrize(
    ("declare", "options", "fix"),
    [
        (declare_tool, {"undo": delete_item}, "compensate="),
        (declare_tool, {"compensate": delete_item, "is_reversable": True}, "is_reversible="),
        (declare_tool, {"rejected": ["Declined"]}, "Refused"),
        (declare_charge, {"compensate": refund}, "undo="),
        (declare_undo, {"look_up": refund}, "lookup="),
        (declare_undo, {"undo_timout": SECOND}, "undo_timeout="),
        (declare_undo, {"zzz": 1}, "help(undoable)"),
        (declare_charge, {}, "Risk.HIGH"),
        (declare_charge, {"undo": None}, "after the commit"),
        (lambda: declare_charge(refund), {}, "undo="),
        (undoable, {"undo": refund}, "decorator"),
        (declare_charge, {"undo": 17}, "without calling it"),
        (declare_undo, {"lookup": "find"}, "function"),
        (declare_undo, {"lookup": lambda _customer, _cents: None}, "(customer)"),
        (declare_undo, {"lookup": lambda *, customer: customer}, "(customer)"),
        (declare_charge, {"undo": None, "risk": Risk.HIGH, "undo_args": lambda *_: []}, "undo_args"),
        (declare_undo, {"undo_args": lambda args: [args]}, "two parameters"),
        (declare_undo, {"undo_args": lambda args, _: [args.client]}, "(customer)"),
        (declare_undo, {"undo_args": lambda *_: []}, "0 arguments"),
        (declare_undo, {"effect_id": lambda result: result}, "effect_id"),
        (declare_undo, {"system": "live"}, "system"),
        (declare_undo, {"lookup_by_key": True}, "lookup="),
        (declare_undo, {"failed_if": "Error"}, "failed_if"),
        (declare_undo, {"failed_if": asyncio.sleep}, "failed_if"),
        (declare_undo, {"undo_failed_if": lambda _args, _result: False}, "undo_failed_if"),
        (declare_undo, {"state": "read", "acts_on": ["bank"]}, "state"),
        (declare_undo, {"state": lambda _customer, _cents: None, "acts_on": ["bank"]}, "state"),
        (declare_undo, {"state": lambda: None}, "acts_on"),
        (
            declare_undo,
            {"state": lambda: None, "acts_on": ["bank"], "detect_conflicts": False},
            "detect_conflicts",
        ),
        (declare_undo, {"state": lambda: None, "lookup": lambda: None}, "lookup"),
        (declare_remote, {"compensate": "Refund"}, "undo="),
        (declare_remote, {}, "Risk.HIGH"),
    ],
)
def test_wrong_declaration_names_the_fix(declare: Any, options: dict[str, Any], fix: str) -> None:
    with pytest.raises(ToolRefused) as refused:
        declare(**options)
    assert [fix in problem for problem in refused.value.problems] == [True]
