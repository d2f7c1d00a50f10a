"""A workflow's own deadline that expires while a payment's last attempt or its lookup is running."""

import asyncio
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError, is_cancelled_exception

from rescind import Applied, Saga, Unknown, undoable
from rescind._core._timings import TIMINGS
from tests.rescind import toy_world as toy
from tests.rescind.namespaces import define_task_queue
from tests.rescind.reconciliation.test_pivot import decide
from tests.rescind.saga.scripted import get_outcome
from tests.rescind.sagas import until, until_called

pytestmark = pytest.mark.ci


async def pass_gate(world: str, call: str) -> str:
    if (behaviour := toy.WORLDS[world].next(call)) == "held":
        await toy.wait_for_release(toy.WORLDS[world], call)
    return behaviour


@activity.defn
async def wire_slowly(world: str) -> str:
    await pass_gate(world, "attempt")
    raise ApplicationError("still pending")


@activity.defn
async def recall_wire(world: str) -> None:
    await pass_gate(world, "recall")


async def find_slow_wire(world: str) -> Applied[str] | Unknown:
    await pass_gate(world, "lookup")
    is_known = not toy.WORLDS[world].plans("unknown")
    return Applied(result="wire", partial=True) if is_known else Unknown(why="the bank cannot tell")


WIRE = undoable(
    wire_slowly,
    undo=recall_wire,
    undo_args=lambda args, _: [args.world],
    lookup=find_slow_wire,
    lookup_by_key=True,
    idempotent=True,
    max_provider_delay=timedelta(0),
)


@workflow.defn(sandboxed=False)
class PayInTime:
    """Catches its payment's timeout, and stays in its block. A signal makes the deadline expire."""

    def __init__(self) -> None:
        self.is_due, self.has_timed_out = asyncio.Event(), False

    @workflow.run
    async def run(self, world: str, is_pivot: bool, has_own_task: bool) -> None:
        async def pay() -> None:
            options = {"retry_policy": RetryPolicy(maximum_attempts=1)}
            await workflow.execute_activity(
                wire_slowly, world, start_to_close_timeout=timedelta(minutes=1), **options
            )

        async def expire() -> None:
            await self.is_due.wait()
            limit.reschedule(asyncio.get_running_loop().time() + 0.01)

        async with Saga(pivot=wire_slowly if is_pivot else toy.MAKE_BLIND) as saga:
            if not is_pivot:
                await saga.step(toy.MAKE_BLIND, toy.MakeThing(world=world, name="ship"))
            self.timer = asyncio.create_task(expire())
            try:
                async with asyncio.timeout(None) as limit:
                    await (asyncio.wait_for(pay(), 600) if has_own_task else pay())
            except (TimeoutError, ActivityError) as error:
                self.has_timed_out = isinstance(error, TimeoutError) or is_cancelled_exception(error)
            await workflow.wait_condition(lambda: False)

    @workflow.signal
    def end_time(self) -> None:
        self.is_due.set()

    @workflow.query
    def is_late(self) -> bool:
        return self.has_timed_out


task_queue = define_task_queue(workflows=[PayInTime], activities=[wire_slowly, recall_wire])


async def start(desk, world, *args):
    return await desk.client.start_workflow(
        PayInTime.run, args=[world.name, *args], id=world.name, task_queue=desk.task_queue
    )


async def expire_during(desk, world, handle, call: str) -> None:
    await handle.signal(PayInTime.end_time)
    await desk.until(handle, "activity_task_cancel_requested")
    world.release(call)
    await until(lambda: handle.query(PayInTime.is_late))


@pytest.mark.parametrize("call", ["attempt", "lookup"])
@pytest.mark.parametrize(
    ("is_pivot", "is_unknown", "has_own_task"),
    [(True, False, True), (True, True, False), (False, True, True)],
)
async def test_deadline_ends_the_wait_and_keeps_the_alert(
    desk, world, monkeypatch, call, is_pivot, is_unknown, has_own_task
):
    monkeypatch.setattr(TIMINGS, "pending_alert_delay", timedelta(seconds=1))
    world.plan |= {call: ["held"], "unknown": ["ok"] * is_unknown}
    handle = await start(desk, world, is_pivot, has_own_task)
    await until_called(world, call)
    await expire_during(desk, world, handle, call)
    await desk.alerts(handle, 1)
    await handle.cancel()
    assert (await get_outcome(handle), "recall" in world.log) == ("UndoIncomplete", False)


async def test_approved_step_is_not_called_again_if_the_deadline_expires_during_its_lookup(
    desk, world, monkeypatch
):
    monkeypatch.setattr(TIMINGS, "in_flight_poll_seconds", 600)
    handle = await start(desk, world, False, False)
    await desk.alerts(handle, 1)
    lookups, world.plan["lookup"] = world.log.count("lookup"), ["held"] * 9
    await decide(handle, "approve", "wire_slowly#1")

    async def is_rechecking() -> bool:
        pending = (await handle.describe()).raw_description.pending_activities
        return world.log.count("lookup") > lookups and any("settle" in each.activity_id for each in pending)

    await until(is_rechecking)
    await handle.signal(PayInTime.end_time)
    await desk.until(handle, "timer_fired")
    await expire_during(desk, world, handle, "lookup")
    assert (world.log.count("attempt"), "recall" in world.log) == (1, False)
    await handle.terminate()
