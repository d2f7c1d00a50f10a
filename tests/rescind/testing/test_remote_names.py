"""`check_saga` knows which call belongs to a remote step, whose name in the ledger differs from the activity's."""

import uuid
from collections import defaultdict
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ActivityError

from rescind import Saga, undoable, undoable_remote
from rescind.testing import Fault, RunVerdict

pytestmark = pytest.mark.release

BOOKS = defaultdict[str, set[str]](set)


@activity.defn(name="ChargeFare")
async def charge_fare(rider: str, leg: str) -> None:
    BOOKS[rider].add(leg)


@activity.defn(name="RefundFare")
async def refund_fare(rider: str, leg: str) -> None:
    BOOKS[rider].discard(leg)
    if rider.startswith("saver"):
        BOOKS[rider].add("fee")


undoable_remote(
    charge_fare,
    undo=refund_fare,
    task_queue="fares",
    idempotent=False,
    rejected=["Declined"],
    undo_idempotent=True,
    creates=True,
)


@workflow.defn(sandboxed=False)
class PayFares:
    """The second call has an activity ID of its own."""

    @workflow.run
    async def run(self, rider: str) -> None:
        options = {"task_queue": "fares", "schedule_to_close_timeout": timedelta(minutes=1)}
        async with Saga() as saga:
            await workflow.execute_activity(charge_fare, args=[rider, "out"], **options)
            await workflow.execute_activity(charge_fare, args=[rider, "back"], activity_id="back", **options)
            await saga.commit()


async def test_alert_for_a_remote_step_excuses_the_effect_of_its_call(check_rescind_saga):
    check = await check_rescind_saga(
        PayFares,
        lambda: uuid.uuid4().hex,
        lambda rider: sorted(BOOKS[rider]),
        workers={"fares": {"activities": [charge_fare, refund_fare]}},
        faults=[Fault.LOST_ONCE],
    )
    check.require()
    assert {"ChargeFare", "ChargeFare#2"} <= {point.step for point in check.points}


@pytest.mark.parametrize("name", ["charge_fare", "ChargeFare"])
async def test_leftovers_accept_either_name(check_rescind_saga, name):
    check = await check_rescind_saga(
        PayFares,
        lambda: f"saver-{uuid.uuid4().hex}",
        lambda rider: sorted(BOOKS[rider]),
        workers={"fares": {"activities": [charge_fare, refund_fare]}},
        faults=[Fault.FAILS],
        leftovers=[name],
    )
    check.require()
    assert any(point.left for point in check.points)


@activity.defn
async def use_pass(rider: str, ride: str) -> None:
    BOOKS[rider].add(ride)


@activity.defn
async def restore_pass(rider: str, ride: str) -> None:
    BOOKS[rider].discard(ride)


@activity.defn
async def open_gate() -> None:
    pass


undoable(
    use_pass, undo=restore_pass, idempotent=True, rejected=["Declined"], undo_idempotent=True, creates=True
)


@workflow.defn(sandboxed=False)
class PayWithPassOrCard:
    """The remote step runs only if the pass is declined."""

    @workflow.run
    async def run(self, rider: str) -> None:
        timeout = {"schedule_to_close_timeout": timedelta(minutes=1)}
        async with Saga() as saga:
            try:
                await workflow.execute_activity(use_pass, args=[rider, "pass"], **timeout)
            except ActivityError:
                await workflow.execute_activity(
                    charge_fare, args=[rider, "out"], task_queue="fares", **timeout
                )
            await workflow.execute_activity(open_gate, **timeout)
            await saga.commit()


async def test_leftovers_accept_the_ledger_name_of_a_remote_step_in_a_fallback(check_rescind_saga):
    check = await check_rescind_saga(
        PayWithPassOrCard,
        lambda: f"saver-{uuid.uuid4().hex}",
        lambda rider: sorted(BOOKS[rider]),
        activities=[use_pass, restore_pass, open_gate],
        workers={"fares": {"activities": [charge_fare, refund_fare]}},
        faults=[Fault.FAILS],
        leftovers=["charge_fare"],
    )
    check.require()
    assert [point.found for point in check.points].count(RunVerdict.LISTED) == 1
