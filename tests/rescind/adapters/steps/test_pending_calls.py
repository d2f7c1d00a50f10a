"""A call that awaits a webhook: a pending payment is no success, has one key, and is undone once the call has ended."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind import Applied, idempotency_key, undoable, undoable_remote
from rescind._core._timings import TIMINGS
from rescind._core.reports._wait_reader import fetch_waits
from rescind._core.reports._waits import WaitKind
from rescind._core.saga import _remote_step
from rescind.recovery import Sweeping
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga
from tests.rescind.adapters.steps.test_saga_report import KEYS
from tests.rescind.ledger.steps import advance_in_flight_deadline
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import get_saga, look_once
from tests.rescind.recovery.staged import INSTANT
from tests.rescind.sagas import Sagas, eventually, until

# A worker without the plugin has Temporal's default converter, which warns about `Applied`.
pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore:.*(`dict` method|using Pydantic v2)")]

DAY = 86_400 * SECOND
Cancellation = workflow.ActivityCancellationType


class Service:
    """A payments worker without the plugin. A payment's ID is its key."""

    def __init__(self, app):
        self.app, self.worker = app, App(app.address, app.namespace, app.dsn)
        self.payments, self.tokens, self.refund_keys, self.lost_refunds = {}, [], [], 0

    @activity.defn
    async def pay(self) -> str:
        self.payments.setdefault(idempotency_key(), "pending")
        self.tokens.append(activity.info().task_token)
        activity.raise_complete_async()

    @activity.defn
    async def find(self) -> Applied[str] | None:
        status = self.payments.get(key := idempotency_key(), "undone")
        return None if status == "undone" else Applied(result=key, partial=status == "pending")

    @activity.defn
    async def refund(self, payment: str) -> None:
        self.refund_keys.append(idempotency_key())
        if len(self.refund_keys) <= self.lost_refunds:
            raise ConnectionError
        self.payments[payment] = "undone"

    @asynccontextmanager
    async def serve(self, lookup="find", **options):
        found = {"lookup": lookup, "lookup_by_key": True} if lookup else {}
        undoable_remote(
            "pay",
            parameters=[],
            undo="refund",
            undo_args=lambda _, paid: [paid],
            idempotent=True,
            undo_idempotent=True,
            creates=True,
            **found,
        )
        async with (
            self.app.serve(operations=True, cache=10, **options),
            self.worker.serve(self.pay, self.find, self.refund, tools=() if options else None, **options),
        ):
            yield

    async def order(self, deadline=DAY, **options):
        """Start a saga, and wait until its payment is pending."""
        options |= {"task_queue": self.worker.queue, "schedule_to_close_timeout": deadline}
        handle = await self.app.start(in_saga(lambda: workflow.start_activity("pay", **options)))
        await eventually(lambda: self.tokens)
        return handle

    async def cancel(self, handle):
        """Cancel a workflow, and wait until its rollback waits for the call."""

        async def is_waiting():
            waits = await fetch_waits(self.app.client, get_saga(handle))
            return [(wait.kind, wait.step) for wait in waits] == [(WaitKind.REMOTE_CALL, "pay#1")]

        await handle.cancel()
        await until(is_waiting)

    @property
    def webhook(self):
        return self.worker.client.get_async_activity_handle(task_token=self.tokens[-1])

    async def settle(self):
        (payment,) = self.payments
        self.payments[payment] = "paid"
        await self.webhook.complete(payment)


@pytest.fixture
async def service(app):
    app.namespace = await new_namespace(app.address, "pending")  # a sweep would see other tests' sagas
    return Service(app)


async def test_local_async_completion_fails_although_the_lookup_finds_a_payment(app):
    payments = []

    @activity.defn
    async def pay() -> str:
        payments.append(idempotency_key())
        if activity.info().attempt == 1:  # the retry then repeats an effect that its lookup has found
            raise ConnectionError
        activity.raise_complete_async()

    def find():
        return idempotency_key() if payments else None

    undoable(pay, undo=payments.clear, lookup=find, idempotent=True)
    async with app.serve(pay):
        assert (await app.run(in_saga(lambda: call(pay))), payments) == ("ActivityError", [])


@pytest.mark.parametrize("own_id", [None, pytest.param("order-17", marks=pytest.mark.release)])
async def test_unconfirmed_payment_fails_and_is_voided_with_a_key_of_its_own(service, own_id):
    service.lost_refunds = 1
    async with service.serve():
        assert await get_outcome(await service.order(4 * SECOND, activity_id=own_id)) == "ActivityError"
    assert list(service.payments.values()) == ["undone"]
    first, retry = service.refund_keys
    assert first == retry not in service.payments


@pytest.mark.parametrize(
    ("options", "cancellation"),
    [
        ({}, Cancellation.TRY_CANCEL),
        pytest.param({}, Cancellation.ABANDON, marks=pytest.mark.release),
        pytest.param({"lookup": None}, Cancellation.TRY_CANCEL, marks=pytest.mark.release),
        pytest.param({"lookup": None, "keys": KEYS}, Cancellation.TRY_CANCEL, marks=pytest.mark.release),
    ],
    ids=["default", "abandoned", "no lookup", "encrypted"],
)
async def test_cancelled_call_is_refunded_once_its_webhook_arrives(service, options, cancellation):
    async with service.serve(**options):
        handle = await service.order(cancellation_type=cancellation)
        await service.cancel(handle)
        assert not service.refund_keys
        await service.settle()
        assert await get_outcome(handle) == "CancelledError"
    assert (list(service.payments.values()), len(service.refund_keys)) == (["undone"], 1)


async def test_alert_about_a_cancelled_call_names_it_and_its_advice_ends_the_wait(service, ledger):
    async with service.serve():
        handle = await service.order(heartbeat_timeout=DAY, activity_id="order-17")
        await service.cancel(handle)
        await look_once(service.app.client, "pending", Sweeping(no_progress_after=INSTANT))
        (stall,) = [each for each in await ledger.list_stalls(limit=10_000) if handle.id in each.saga]
        assert "order-17" in stall.problem
        assert "temporal activity fail" in repr(stall)
        await service.worker.client.get_async_activity_handle(
            workflow_id=handle.id, run_id=None, activity_id="order-17"
        ).fail(ApplicationError("withdrawn"))
        assert await get_outcome(handle) == "CancelledError"
    assert list(service.payments.values()) == ["undone"]


@pytest.mark.release
async def test_attempt_that_missed_its_heartbeat_still_holds_up_the_rollback(service, ledger):
    async with service.serve():
        handle = await service.order(
            heartbeat_timeout=SECOND, retry_policy=RetryPolicy(initial_interval=SECOND / 9)
        )
        await eventually(lambda: len(service.tokens) > 1)
        await handle.cancel()
        await (sagas := Sagas(service.app.client, ledger, "")).until(handle, "activity_task_completed", 2)
        (saga,) = await ledger.look_again([await sagas.saga_id(handle)])
        assert (round(saga.in_flight / 3600), service.refund_keys) == (24, [])


@pytest.mark.parametrize(
    ("has_ended", "hours"), [(False, 24), pytest.param(True, 2, marks=pytest.mark.release)]
)
async def test_abandoned_call_is_in_flight_while_temporal_can_retry_it(
    service, ledger, monkeypatch, has_ended, hours
):
    """Once the call has ended, only the attempt that missed its heartbeat can still run."""
    monkeypatch.setattr(TIMINGS, "max_in_flight_wait_seconds", 60 * has_ended)
    async with service.serve(lookup=None):
        handle = await service.order(
            start_to_close_timeout=DAY / 12,
            heartbeat_timeout=2 * SECOND,
            retry_policy=RetryPolicy(maximum_attempts=2 * has_ended),
            cancellation_type=Cancellation.ABANDON,
        )
        await handle.cancel()
        await (sagas := Sagas(service.app.client, ledger, "")).until(handle, "activity_task_completed", 2)
        (saga,) = await ledger.look_again([await sagas.saga_id(handle)])
        assert round(saga.in_flight / 3600) == hours


@pytest.mark.release
@pytest.mark.parametrize("before_activity", [1, 2])
async def test_call_keeps_its_key_after_a_reset(service, ledger, monkeypatch, before_activity):
    monkeypatch.setattr(TIMINGS, "remote_scheduling_margin", 60 * SECOND)
    async with service.serve():
        handle = await service.order()
        handle = await Sagas(service.app.client, ledger, "").reset(handle, before_activity=before_activity)
        await eventually(lambda: len(service.tokens) == 2)
        await service.settle()
        assert [await get_outcome(handle)] == list(service.payments)


@pytest.mark.release
async def test_call_on_the_workflows_queue_keeps_its_key_after_a_reset_on_a_server_with_eager_activities(
    ledger, ledger_dsn, eager_address, monkeypatch
):
    monkeypatch.setattr(TIMINGS, "remote_scheduling_margin", 60 * SECOND)
    app = App(eager_address, "default", ledger_dsn)
    service = Service(app)
    service.worker = app
    undoable_remote("pay", parameters=[], undo="refund", idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(service.pay, cache=10):
        await Sagas(app.client, ledger, "").reset(await service.order(), before_activity=2)
        await eventually(lambda: len(service.tokens) == 2)
    assert len(service.payments) == 1


@pytest.mark.release
async def test_lookup_finds_the_payment_of_an_earlier_releases_call_after_a_reset(
    service, ledger, monkeypatch, stack_environment
):
    """Such a call has the key of whichever run sent it. Here the first run's request never arrived."""
    monkeypatch.setattr(_remote_step, "FIRST_RUN_PREFIX", "unknown to the service:")
    monkeypatch.setattr(TIMINGS, "remote_scheduling_margin", 60 * SECOND)
    async with service.serve():
        handle, sagas = await service.order(), Sagas(service.app.client, ledger, "")
        service.payments.clear()
        again = await sagas.reset(handle, before_activity=2)
        await eventually(lambda: service.payments)
        await service.webhook.fail(ApplicationError("lost", non_retryable=True))
        outcome = asyncio.ensure_future(get_outcome(again))

        async def has_ended():
            (effect,) = (await sagas.view(handle)).effects
            if effect.state == "intended":
                advance_in_flight_deadline(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], effect, 2 * 86_400)
            return outcome.done()

        await until(has_ended)
    assert list(service.payments.values()) == ["undone"]


@pytest.mark.parametrize("activity_id", ["1", "rsc-" + "0" * 32])
def test_activity_outside_a_saga_and_call_of_an_earlier_release_keep_their_key(activity_id):
    environment = ActivityEnvironment()
    environment.info = replace(environment.info, workflow_run_id="run", activity_id=activity_id)
    assert environment.run(idempotency_key) == f"run-{activity_id}"
