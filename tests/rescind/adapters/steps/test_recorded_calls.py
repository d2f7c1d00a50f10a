"""What a workflow knows about a call reaches the step's activity and the ledger."""

import asyncio

from temporalio import activity, client, workflow
from temporalio.exceptions import ApplicationError

from rescind import undoable_remote
from rescind._core._timings import TIMINGS
from rescind._core.protocol._payloads import ForwardInput
from tests.rescind.adapters.steps.app import SECOND, call, get_outcome, in_saga, retries
from tests.rescind.adapters.steps.bank import Bank, charge
from tests.rescind.sagas import Sagas

HOUR = 3600 * SECOND


async def test_options_of_a_call_reach_its_step(app):
    async def body():
        await charge(retry_policy=retries(0))
        abandon = workflow.ActivityCancellationType.ABANDON
        await charge(cancellation_type=abandon, heartbeat_timeout=HOUR, schedule_to_close_timeout=HOUR)

    (bank := Bank()).declare()
    async with app.serve(*bank.activities, cache=10):
        await (handle := await app.start(in_saga(body))).result()
    scheduled = [
        event.activity_task_scheduled_event_attributes async for event in handle.fetch_history_events()
    ]
    inputs = [
        ForwardInput.model_validate_json(each.input.payloads[0].data)
        for each in scheduled
        if each.activity_type.name == "charge.step"
    ]
    assert [
        (each.tries, each.cancellable, each.has_own_heartbeats, each.has_total_timeout) for each in inputs
    ] == [
        (0, True, False, False),
        (3, False, True, True),
    ]


async def test_remote_call_is_absent_only_if_its_only_attempt_was_rejected(app, ledger, monkeypatch):
    """A call that was cancelled, and has not ended, stays in flight until its timeout."""
    monkeypatch.setattr(TIMINGS, "max_in_flight_wait_seconds", 0)
    has_started = asyncio.Event()

    @activity.defn
    async def pay(errors: list[str]) -> None:
        if errors:
            raise ApplicationError("failed", type=errors[activity.info().attempt - 1])
        has_started.set()
        activity.raise_complete_async()

    def pay_in_saga(*errors):
        return in_saga(
            lambda: call("pay", errors, start_to_close_timeout=HOUR, schedule_to_close_timeout=HOUR)
        )

    undoable_remote(
        "pay", undo="refund", idempotent=True, rejected=["Declined"], undo_idempotent=True, creates=True
    )
    async with app.serve(pay, cache=10):
        handles = [
            await app.start(pay_in_saga(*errors)) for errors in (["Declined"], ["Lost", "Declined"], [])
        ]
        await has_started.wait()
        await handles[2].cancel()
        assert [await get_outcome(each) for each in handles] == ["ActivityError", *["UndoIncomplete"] * 2]
    ids = [await Sagas(app.client, ledger, app.queue).saga_id(handle) for handle in handles[1:]]
    assert [round((await ledger.look_again([saga]))[0].in_flight / 3600) for saga in ids] == [0, 1]


class _NoteWaits(client.Interceptor):
    """Changes each started workflow's handle as the time-skipping environment does, which skips time in `result`."""

    def __init__(self):
        self.awaited = []

    def intercept_client(self, next):  # noqa: A002  (Temporal's own parameter name)
        awaited = self.awaited

        class Handle(client.WorkflowHandle):
            async def result(self, **options):
                awaited.append(self.id)
                return await super().result(**options)

        class Outbound(client.OutboundInterceptor):
            async def start_workflow(self, params):
                handle = await super().start_workflow(params)
                handle.__class__ = Handle
                return handle

        return Outbound(next)


async def test_remote_compensation_lets_a_test_server_skip_no_time(app):
    bank, waits = Bank(), _NoteWaits()
    undoable_remote("charge", undo="refund", idempotent=True, undo_idempotent=True, creates=True)
    body = in_saga(lambda: call("charge", "ada", schedule_to_close_timeout=60 * SECOND), fail=True)
    async with app.serve(*bank.activities, operations=True, client_options={"interceptors": [waits]}):
        handle = await app.start(body)
        assert (await get_outcome(handle), bank.refunds) == ("Later", ["rollback"])
    assert waits.awaited == [handle.id]
