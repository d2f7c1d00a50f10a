"""Ordinary Temporal patterns in a saga: one saga per run, a queue without workers, and children that fail."""

import asyncio
from contextlib import suppress
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, ChildWorkflowError
from temporalio.worker import Worker

from rescind import Outcome, Saga, get_saga_report
from rescind._core._timings import TIMINGS
from rescind._core.adapters._undoable import CHILD_SAGA_WORKFLOWS
from rescind._core.protocol._states import SagaState
from rescind.evidence._exception_utils import iter_causes
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.accounts import Accounts, charge, charge_remotely, get_account
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga, retries
from tests.rescind.sagas import eventually

pytestmark = pytest.mark.ci


@pytest.fixture
def accounts() -> Accounts:
    accounts = Accounts()
    accounts.declare()
    return accounts


async def test_saga_per_run_keeps_the_earlier_commits_when_a_later_run_fails(
    app: App, accounts: Accounts, ledger: Ledger
) -> None:
    async def body() -> None:
        run = len(earlier_runs.setdefault(workflow.info().run_id, list(earlier_runs))) + 1
        async with Saga() as saga:
            await charge(run)
            if run == 3:
                workflow.continue_as_new()
            if run == 4:
                raise ApplicationError("no courier", type="Later")
            await saga.commit()
        workflow.continue_as_new()

    earlier_runs: dict[str, list[str]] = {}
    async with app.serve(*accounts.activities):
        handle = await app.start(body)
        assert await get_outcome(handle) == "Later"
    assert accounts.list_amounts(handle.id) == [1, 2, 3, 4, -4, -3]
    states = sorted(saga.state for saga in await ledger.sagas_of(handle.id))
    assert states == [SagaState.CLOSED, SagaState.COMMITTED, SagaState.COMMITTED]
    report = await get_saga_report(handle)
    assert [step.state for step in report.steps] == ["applied", "applied", "undone", "undone"]


async def test_step_that_no_worker_starts_fails_without_effect(app: App, accounts: Accounts) -> None:
    async def time_out() -> None:
        await charge(700)
        await charge(300, task_queue=f"{app.queue}-dead", schedule_to_start_timeout=SECOND)

    async def give_up() -> None:
        await charge(700)
        step = charge(300, task_queue=f"{app.queue}-dead")
        await workflow.sleep(0.001)
        step.cancel()
        await workflow.wait([step])

    bodies = {"timeout": in_saga(time_out), "cancelled": in_saga(give_up, fail=True)}
    async with app.serve(*accounts.activities):
        seen = await accounts.run_all(app, bodies)
    assert seen == {"timeout": ("ActivityError", [700, -700]), "cancelled": ("Later", [700, -700])}


@pytest.mark.release
async def test_retry_that_no_worker_starts_leaves_the_first_attempt_to_an_operator(
    app: App, accounts: Accounts, monkeypatch: pytest.MonkeyPatch
) -> None:
    @activity.defn(name="charge")
    async def charge_and_lose_response(account: str, cents: int) -> str:
        await accounts.charge(account, cents)
        await activity.wait_for_worker_shutdown()  # otherwise this worker might get the retry
        raise ConnectionError("response lost")

    async def body() -> None:
        await charge(700)
        policy = retries(3, initial_interval=3 * SECOND)
        await charge(300, task_queue=host, schedule_to_start_timeout=20 * SECOND, retry_policy=policy)

    monkeypatch.setattr(TIMINGS, "worker_wait", 2 * SECOND)
    host = f"{app.queue}-host"
    async with app.serve(*accounts.activities):
        async with Worker(
            app.client,
            task_queue=host,
            activities=[charge_and_lose_response, accounts.refund],
            graceful_shutdown_timeout=60 * SECOND,
        ):
            handle = await app.start(in_saga(body))
            await eventually(lambda: 300 in accounts.list_amounts(handle.id), within=60)
        assert await get_outcome(handle) == "UndoIncomplete"
    assert accounts.list_amounts(handle.id) == [700, 300, -700]


@workflow.defn(sandboxed=False)
class ChargeAndEnd:
    """Charges unless `cents` is 0, and then fails or waits."""

    @workflow.run
    async def run(self, account: str, cents: int, end: str) -> None:
        if cents:
            await call("charge", account, cents)
        await workflow.wait_condition(lambda: end == "fail")
        raise ApplicationError("no courier")


CHILD_SAGA_WORKFLOWS.add("ChargeAndEnd")


@pytest.mark.release
async def test_child_with_a_retry_policy_is_refused_with_advice_for_a_child(
    app: App, accounts: Accounts
) -> None:
    async def body() -> None:
        policy = RetryPolicy(maximum_attempts=3)
        await workflow.execute_child_workflow(
            ChargeAndEnd.run, args=["", 1, "fail"], task_queue=queue, retry_policy=policy
        )

    queue = f"{app.queue}-part"
    async with app.serve(), Worker(app.client, task_queue=queue, workflows=[ChargeAndEnd]):
        with pytest.raises(WorkflowFailureError) as failed:
            await (await app.start(in_saga(body))).result()
    refusal = [*iter_causes(failed.value)][-1]
    assert (refusal.type, "in the parent" in refusal.message, "key=" in refusal.message) == (
        "SagaRefused",
        True,
        False,
    )
    assert not accounts.entries


@pytest.mark.release
async def test_child_that_fails_without_the_plugin_is_escalated_if_it_made_a_call(
    app: App, accounts: Accounts
) -> None:
    async def run(cents: int, end: str) -> Outcome:
        async def body() -> None:
            with suppress(ChildWorkflowError):
                await workflow.execute_child_workflow(
                    ChargeAndEnd.run, args=[get_account(), cents, end], task_queue=queue
                )

        handle = await app.start(in_saga(body, fail=True))
        if end == "cancel":
            await eventually(lambda: accounts.list_amounts(handle.id))
            await handle.cancel()
        await get_outcome(handle)
        return (await get_saga_report(handle)).outcome

    plain, queue = await Client.connect(app.address, namespace=app.namespace), f"{app.queue}-part"
    async with (
        app.serve(),
        Worker(plain, task_queue=queue, workflows=[ChargeAndEnd], activities=accounts.activities),
    ):
        outcomes = await asyncio.gather(run(700, "fail"), run(700, "cancel"), run(0, "fail"))
    assert outcomes == [Outcome.INCOMPLETE, Outcome.INCOMPLETE, Outcome.UNDONE]


@pytest.mark.release
async def test_child_with_the_plugin_that_times_out_before_its_step_starts_is_clean(
    app: App, accounts: Accounts
) -> None:
    async def body() -> None:
        options: dict[str, Any] = {"task_queue": queue, "execution_timeout": 3 * SECOND}
        await workflow.execute_child_workflow(ChargeAndEnd.run, args=[get_account(), 700, "wait"], **options)

    queue = f"{app.queue}-part"
    async with (
        app.serve(),
        Worker(app.client, task_queue=queue, workflows=[ChargeAndEnd], no_remote_activities=True),
    ):
        assert await accounts.run_all(app, {"child": in_saga(body)}) == {"child": ("ChildWorkflowError", [])}


async def test_child_that_is_cancelled_before_it_starts_is_clean(app: App, accounts: Accounts) -> None:
    async def body() -> None:
        child = asyncio.create_task(
            workflow.execute_child_workflow(ChargeAndEnd.run, args=[get_account(), 700, "wait"])
        )
        for _ in range(10):  # the start is requested, but the workflow task has not ended
            await asyncio.sleep(0)
        child.cancel()
        await workflow.wait([child])

    async with app.serve(*accounts.activities):
        assert await accounts.run_all(app, {"child": in_saga(body, fail=True)}) == {
            "child": ("SagaUndone", [])
        }


async def test_remote_refusal_proves_no_effect_only_for_the_first_attempt(app: App) -> None:
    accounts = Accounts()

    @activity.defn(name="charge")
    async def charge_or_refuse(account: str, cents: int) -> None:
        if cents and activity.info().attempt == 1:
            await accounts.charge(account, cents)
            raise ConnectionError("response lost")
        raise ApplicationError("not processed", type="Refused", non_retryable=not cents)

    accounts.declare_remote(idempotent=True, refused=["Refused"])
    bodies = {cents: in_saga(lambda cents=cents: charge_remotely(cents)) for cents in (0, 700)}
    async with app.serve(charge_or_refuse, accounts.refund):
        assert await accounts.run_all(app, bodies) == {
            0: ("ActivityError", []),
            700: ("UndoIncomplete", [700]),
        }


@pytest.mark.release
async def test_saga_per_run_is_joined_like_the_first_and_refuses_once(app: App, accounts: Accounts) -> None:
    async def charge_beside_the_block() -> None:
        async def charge_later() -> None:
            await charge(700)

        task = asyncio.create_task(charge_later())
        async with Saga() as saga:
            await task
            await saga.rollback()
        if not workflow.info().continued_run_id:
            workflow.continue_as_new()

    async def once_per_run() -> None:
        async with Saga(once=True) as saga:
            await charge(700)
            await saga.commit()
        workflow.continue_as_new()

    async with app.serve(*accounts.activities):
        assert await accounts.run_all(app, {"task": charge_beside_the_block, "once": once_per_run}) == {
            "task": (None, [700, -700, 700, -700]),
            "once": ("SagaRefused", [700]),
        }
