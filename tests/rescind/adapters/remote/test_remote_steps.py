"""A step that another service runs is compensated on every recovery path."""

import base64
import dataclasses
import os
from contextlib import AsyncExitStack
from datetime import timedelta

import pytest
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ActivityError, NexusOperationError
from temporalio.worker import Replayer, Worker

from rescind import RescindPlugin
from rescind._core._timings import TIMINGS
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.ledger._turnstile import Turnstile
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE, reconciliation_id
from rescind._core.recovery._preview_workflow import PREVIEW_UNDO_WORKFLOW, PreviewUndoInput
from rescind.evidence._exception_utils import iter_causes
from rescind.recovery import Sweeping, UndoSagaInput, start_undo
from tests.rescind.adapters.remote.checkout import VARIANTS, Checkout, Order
from tests.rescind.adapters.remote.payments import ACTIVITIES, PayLater, Payment, PaymentsHandler
from tests.rescind.adapters.remote.typescript_worker import run_typescript_worker
from tests.rescind.approvals.conftest import People
from tests.rescind.ledger.steps import advance_in_flight_deadline
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Sagas, eventually, until
from tests.support.cases import one_quick

pytestmark = [pytest.mark.ci, pytest.mark.one_case]

DEADLINE = 20
"""The deadline in seconds of a call whose response is lost."""


@pytest.fixture(scope="module")
async def client(stack_environment, ledger_dsn):
    """The client of a workflow-only worker. The payments workers have no plugin."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    namespace = await new_namespace(address, "remote")
    plain = await Client.connect(address, namespace=namespace)
    client = await Client.connect(
        address, namespace=namespace, plugins=[RescindPlugin(ledger=ledger_dsn, sweeping=None)]
    )
    spec = {"name": namespace, "target": {"worker": {"namespace": namespace, "task_queue": "python"}}}
    await plain.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=spec))
    async with AsyncExitStack() as stack:
        for worker in (
            Worker(client, task_queue="shop", workflows=[Checkout], max_cached_workflows=0),
            Worker(
                plain,
                task_queue="python",
                activities=ACTIVITIES,
                workflows=[PayLater],
                nexus_service_handlers=[PaymentsHandler()],
            ),
            *(Worker(plain, task_queue=queue, activities=ACTIVITIES) for queue in VARIANTS),
        ):
            await stack.enter_async_context(worker)
        yield client


@pytest.fixture(scope="module")
def typescript(stack_environment, client):
    with run_typescript_worker(stack_environment["TEMPORAL_ADDRESS"], client.namespace):
        yield


@pytest.fixture(params=[pytest.param("typescript", marks=pytest.mark.release), "nexus.pay"])
def via(request, client):
    if request.param == "typescript":
        request.getfixturevalue("typescript")
    return request.param


class Shop(Sagas):
    """Starts checkouts and reads the payments service's files."""

    folder = admin_dsn = None

    async def order(self, via, fault="", **options):
        return await self.start(Checkout.run, Order(Payment(str(self.folder), fault), via, **options))

    @property
    def payments(self):
        return [path.stem for path in self.folder.glob("*.paid")]

    def count(self, action):
        return (self.folder / "log").read_text().split().count(action)

    async def wait_for_state(self, handle, state):
        async def has_state():
            view = await self.ledger.show(await self.saga_id(handle))
            return view and [effect.state for effect in view.effects] == [state]

        await until(has_state, within=90)

    async def wait_for_undo(self, handle):
        """Wait until the step is undone, and move each in-flight deadline of its call into the past."""

        async def is_undone():
            (effect,) = (await self.view(handle)).effects
            if effect.state not in seen:
                seen.add(effect.state)
                advance_in_flight_deadline(self.admin_dsn, effect, 3600)
            return effect.state == "undone"

        seen = {"undoing"}
        await until(is_undone, within=150)


@pytest.fixture
def shop(client, ledger, tmp_path, stack_environment):
    shop = Shop(client, ledger, "shop")
    shop.folder = tmp_path
    shop.admin_dsn = stack_environment["RESCIND_LEDGER_ADMIN_DSN"]
    (tmp_path / "log").touch()
    return shop


async def get_failure_types(handle):
    with pytest.raises(WorkflowFailureError) as failed:
        await handle.result()
    return [getattr(cause, "type", type(cause)) for cause in iter_causes(failed.value.cause)]


@pytest.mark.parametrize(
    "fault", ["", pytest.param("lose", marks=pytest.mark.release)], ids=["response", "lost-response"]
)
async def test_later_failure_refunds_payment_once(shop, via, fault):
    handle = await shop.order(via, fault, seconds=DEADLINE if fault else 60)
    failure = await shop.failure(handle)
    assert (failure.type, failure.message) == ("OutOfStock", "receipt")
    assert (shop.payments, shop.count("repay"), await shop.states(handle)) == ([], 1, ["undone"])


@pytest.mark.release
@pytest.mark.parametrize("fault", ["", "lose"], ids=["after-the-call", "during-the-call"])
async def test_sweeper_refunds_payment_after_termination(shop, via, fault):
    handle = await shop.order(via, fault, then="wait")
    await (eventually(lambda: shop.payments, within=60) if fault else shop.wait_for_state(handle, "applied"))
    await handle.terminate()
    await look_once(shop.client, handle.id, Sweeping())
    await shop.wait_for_undo(handle)
    assert (shop.payments, shop.count("repay")) == ([], 1)


async def test_refund_called_by_workflow_is_not_repeated(shop):
    handle = await shop.order("nexus.pay", then="repay")
    assert (await shop.failure(handle)).type == "OutOfStock"
    assert (shop.payments, shop.count("repay"), await shop.states(handle)) == ([], 1, ["undone"])


async def test_declined_payment_raises_usual_temporal_error(shop, via):
    handle = await shop.order(via, "decline")
    types = await get_failure_types(handle)
    assert (types[0], types[-1]) == (
        ActivityError if via == "typescript" else NexusOperationError,
        "Declined",
    )
    assert (shop.count("repay"), await shop.states(handle)) == (0, ["absent"])
    assert "4242-4242" not in (await shop.view(handle)).effects[0].error


@pytest.mark.parametrize("via", one_quick(["python", "unsure", "nexus.pay_later"]))
async def test_call_that_fails_after_taking_effect_is_refunded(shop, via):
    assert (await get_failure_types(await shop.order(via, "fail", then="commit")))[-1] == "Broken"
    assert (shop.payments, shop.count("repay")) == ([], 1)


async def test_services_own_final_error_starts_no_wait_for_a_late_request(shop, monkeypatch):
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", 3600)
    assert (await get_failure_types(await shop.order("python", "fail", then="commit")))[-1] == "Broken"
    assert shop.payments == []


async def test_unknown_outcome_without_lookup_is_escalated(shop):
    handle = await shop.order("blind", "fail")
    assert (await shop.failure(handle)).type == "UndoIncomplete"
    assert (len(shop.payments), await shop.states(handle)) == (1, ["in_doubt"])


async def test_effect_of_earlier_call_is_not_undone(shop):
    await (await shop.order("unkeyed", then="commit", activity_id="order-17")).result()
    handle = await shop.order("unkeyed", "lose", activity_id="order-17", seconds=1)
    assert (await shop.failure(handle)).type == "UndoIncomplete"
    assert shop.payments == ["order-17"]


@pytest.mark.release
async def test_repeatedly_deferred_step_does_not_repeat_baseline_lookup(shop, monkeypatch):
    async def is_turned_away_again():
        return any(each.attempt > 2 for each in (await handle.describe()).raw_description.pending_activities)

    async def refuse_new_work(turnstile, seconds, *, is_new):
        return not is_new and await enter(turnstile, seconds, is_new=False)

    enter = Turnstile.enter
    with monkeypatch.context() as patch:
        patch.setattr(Turnstile, "enter", refuse_new_work)
        handle = await shop.order("unkeyed", then="commit", activity_id="order-18")
        await until(is_turned_away_again, within=60)
        assert shop.count("find") == 1
    assert await handle.result() == "receipt"


@pytest.mark.release
async def test_asynchronous_completion_in_a_keyed_saga(shop):
    handle = await shop.order("python", "defer", key="order-17")
    await eventually(lambda: shop.payments, within=60)
    await shop.client.get_async_activity_handle(
        workflow_id=handle.id, run_id=None, activity_id=shop.payments[0]
    ).complete("late")
    assert (await shop.failure(handle)).message == "late"
    assert not shop.payments


@pytest.mark.release
@pytest.mark.parametrize("via", ["python", "nexus.pay_later"])
async def test_cancellation_during_call_undoes_payment(shop, via):
    handle = await shop.order(via, "defer", then="wait")
    await eventually(lambda: shop.payments, within=60)
    await handle.cancel()
    await shop.wait_for_undo(handle)
    await get_failure_types(handle)
    assert (shop.payments, await shop.states(handle)) == ([], ["undone"])


@pytest.mark.release
async def test_cancelled_operation_is_undone_once_it_has_ended(shop):
    handle = await shop.order("nexus.pay_later", "defer", seconds=86_400)
    await eventually(lambda: shop.payments, within=60)
    await handle.cancel()
    await shop.cancelled(handle)
    assert (shop.payments, await shop.states(handle)) == ([], ["undone"])


@pytest.mark.release
async def test_undo_after_completion_and_its_dry_run(shop):
    handle = await shop.order("nexus.pay_later", then="commit")
    assert await handle.result() == "receipt"
    saga = {"saga": f"{handle.id}/{handle.first_execution_run_id}", "task_queue": "shop"}
    await (
        await shop.start(PREVIEW_UNDO_WORKFLOW, PreviewUndoInput(**saga), task_queue=OPERATIONS_QUEUE)
    ).result()
    assert (len(shop.payments), shop.count("find")) == (1, 1)
    await (
        await start_undo(shop.client, UndoSagaInput(who="ada", why="test", committed=True, **saga), join=True)
    ).result()
    assert not shop.payments


@pytest.mark.release
async def test_operator_retry_completes_failed_compensation(shop):
    (shop.folder / "frozen").touch()
    handle = await shop.order("python")
    assert (await shop.failure(handle)).type == "UndoIncomplete"
    (shop.folder / "frozen").unlink()
    reconciliation = shop.client.get_workflow_handle(reconciliation_id(f"{handle.id}/{handle.result_run_id}"))
    await reconciliation.execute_update("retry", {"step": "pay#1", "who": "ada"})
    await shop.wait_for_state(handle, "undone")
    assert not shop.payments


async def wait_for_activity(handle, suffix):
    async for event in handle.fetch_history_events(wait_new_event=True):
        if event.activity_task_scheduled_event_attributes.activity_id.endswith(suffix):
            return
    pytest.fail(f"no activity ID ends with {suffix}")


@pytest.mark.release
async def test_locked_step_waits_for_lock_holder(shop):
    holder = await shop.order("locked", then="wait")
    await shop.wait_for_state(holder, "applied")
    waiter = await shop.order("locked", then="commit")
    await wait_for_activity(waiter, "/wait")
    await holder.cancel()
    await waiter.result()
    assert (shop.folder / "log").read_text().split() == ["pay", "find", "repay", "find", "pay"]


@pytest.mark.release
async def test_remote_step_runs_only_after_approval(shop):
    handle = await shop.order("approved", then="commit")
    await (people := People(handle)).asked("pay#1")
    assert not shop.payments
    await people.say("approve", step="pay#1", who="anna", note="checked")
    assert await handle.result() == "receipt"


async def test_reset_does_not_repeat_remote_call(shop):
    handle = await shop.order("blind", then="wait")
    await shop.wait_for_state(handle, "applied")
    again = await shop.reset(handle, before_activity=1)
    await shop.until(again, "activity_task_completed")
    await again.cancel()
    await shop.cancelled(again)
    assert (shop.count("pay"), shop.payments) == (1, [])


async def test_reset_between_the_record_and_the_call_does_not_make_the_call_absent(shop, monkeypatch):
    handle = await shop.order("blind", "defer", then="wait")
    await eventually(lambda: shop.count("pay") == 1)
    monkeypatch.setattr(TIMINGS, "remote_scheduling_margin", timedelta(milliseconds=1))  # the record is stale

    await shop.reset(handle, before_activity=2)

    await shop.wait_for_state(handle, "in_doubt")
    assert shop.count("pay") == 1


async def test_call_without_deadline_is_rejected(shop):
    assert "SagaRefused" in await get_failure_types(await shop.order("python", seconds=0))
    assert shop.count("pay") == 0


@pytest.mark.release
async def test_undeclared_nexus_call_is_rejected_or_reported(shop):
    assert "SagaRefused" in await get_failure_types(await shop.order("nexus.find"))
    assert shop.count("find") == 0
    report = await shop.report(await shop.order("nexus.find", undoable_only=False))
    assert list(report.beside) == [f"{shop.client.namespace}/Payments/find"]


@pytest.mark.release
async def test_adding_a_declaration_keeps_replay_working(shop, monkeypatch):
    with monkeypatch.context() as earlier_release:
        declared = REMOTE_DECLARATIONS["remote.pay"]
        earlier_release.setitem(
            REMOTE_DECLARATIONS, "remote.pay", dataclasses.replace(declared, name="Other")
        )
        handle = await shop.order("python", then="commit", undoable_only=False)
        await handle.result()
    assert await shop.states(handle) == []
    await Replayer(workflows=[Checkout], plugins=[RescindPlugin()]).replay_workflow(
        await handle.fetch_history()
    )


@pytest.mark.release
async def test_encryption_with_a_shared_codec(shop, stack_environment, ledger_dsn):
    address = stack_environment["TEMPORAL_ADDRESS"]
    namespace = await new_namespace(address, "remote")
    keys = ",".join(f"{name}:{base64.b64encode(os.urandom(32)).decode()}" for name in ("one", "digest"))
    shop.client = await Client.connect(
        address, namespace=namespace, plugins=[RescindPlugin(ledger=ledger_dsn, sweeping=None, keys=keys)]
    )
    plain = await Client.connect(address, namespace=namespace, data_converter=shop.client.data_converter)
    async with (
        Worker(shop.client, task_queue="shop", workflows=[Checkout]),
        Worker(plain, task_queue="python", activities=ACTIVITIES),
    ):
        handle = await shop.order("python")
        assert (await shop.failure(handle)).message == "receipt"
    assert (shop.payments, shop.count("repay")) == ([], 1)
    assert not [
        event for event in (await handle.fetch_history()).events if b"4242-4242" in event.SerializeToString()
    ]
