"""A subscription that bills one period in each run. Its card provider has no idempotency keys."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ActivityError

from rescind import Saga, SagaRefused, UndoIncomplete, idempotency_key, undoable
from tests.system.applications.program import Declined, find, post

PERIODS = 12
OPTIONS = {"start_to_close_timeout": timedelta(seconds=15)}


@activity.defn
async def open_invoice(bill: str) -> str:
    return await post(bill, "invoices", key=idempotency_key())


@activity.defn
async def void_invoice(bill: str, invoice: str) -> None:
    await post(bill, "voids", key=idempotency_key(), reverses=invoice)


@activity.defn
async def charge_card(bill: str) -> str:
    return await post(bill, "charges", reference=idempotency_key())


@activity.defn
async def refund_card(bill: str, charge: str) -> None:
    await post(bill, "refunds", reverses=charge)


async def find_charge(bill: str) -> str | None:
    return await find(bill, "charges", reference=idempotency_key(), status="active")


@activity.defn
async def grant_access(bill: str) -> str:
    return await post(bill, "grants", key=idempotency_key())


@activity.defn
async def revoke_access(bill: str, grant: str) -> None:
    await post(bill, "revocations", key=idempotency_key(), reverses=grant)


@activity.defn
async def note_delay(customer: str) -> None:
    await post(customer, "delays")


undoable(open_invoice, undo=void_invoice, idempotent=True, creates=True)
undoable(
    charge_card,
    undo=refund_card,
    lookup=find_charge,
    idempotent=False,
    rejected=[Declined],
    lookup_by_key=True,
)
undoable(grant_access, undo=revoke_access, idempotent=True, rejected=[Declined], creates=True)
ACTIVITIES = [open_invoice, void_invoice, charge_card, refund_card, grant_access, revoke_access, note_delay]


@workflow.defn
class Subscription:
    """Goes on after a period has failed, and tries a refused period again later unless its key was used."""

    @workflow.run
    async def run(self, customer: str, period: int, has_keys: bool) -> None:
        bill = f"{customer}.{period}"
        try:
            async with Saga(key=str(period) if has_keys else None, pivot=charge_card) as saga:
                await workflow.execute_activity(open_invoice, bill, **OPTIONS)
                await workflow.execute_activity(charge_card, bill, **OPTIONS)
                await workflow.execute_activity(grant_access, bill, **OPTIONS)
                await saga.commit()
        except ActivityError, UndoIncomplete:
            workflow.logger.warning("%s has failed", bill)
        except SagaRefused:
            if not has_keys:
                await workflow.execute_activity(note_delay, customer, **OPTIONS)
                await workflow.sleep(3)
                workflow.continue_as_new(args=[customer, period, has_keys])
        if period < PERIODS:
            await workflow.sleep(0.1)
            workflow.continue_as_new(args=[customer, period + 1, has_keys])
