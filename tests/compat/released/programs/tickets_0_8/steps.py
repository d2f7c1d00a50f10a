from collections.abc import Callable

from rescind import Risk, idempotency_key, undoable
from temporalio import activity

import providers
from providers import Declined


@activity.defn
async def charge(order: str, event: str) -> str:
    return providers.create("payment", order, event, 5000, key=idempotency_key())


@activity.defn
async def refund(payment: str) -> None:
    providers.refund(payment, key=idempotency_key())


@activity.defn
async def issue_ticket(order: str, event: str) -> str:
    return providers.create("ticket", order, event, 5000, key=idempotency_key())


@activity.defn
async def pay_organizer(order: str, event: str) -> str:
    return providers.create("payout", order, event, 4500, key=idempotency_key())


async def find_entry() -> str | None:  # real services each need their own lookup
    return providers.find(key=idempotency_key())


undoable(charge, undo=refund, lookup=find_entry, idempotent=True, rejected=[Declined])
undoable(issue_ticket, undo=None, risk=Risk.HIGH, lookup=find_entry, idempotent=True, rejected=[Declined])
undoable(pay_organizer, undo=None, risk=Risk.HIGH, lookup=find_entry, idempotent=True, rejected=[Declined])

# Lookups need no registration.
ACTIVITIES: list[Callable[..., object]] = [charge, refund, issue_ticket, pay_organizer]
