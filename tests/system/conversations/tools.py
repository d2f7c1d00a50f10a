"""The support agent's tools. Every request names its step, but only some let the provider deduplicate."""

import inspect
from datetime import timedelta

from temporalio import activity

from rescind import Risk, idempotency_key, undo_reason, undoable
from rescind.agents import Limits
from tests.compat.keywords import new_keywords
from tests.system.applications.program import Declined, find, post


async def _write(customer: str, function: str, key: str, *, is_keyed: bool = True, **fields: str) -> str:
    """The caller reads the key, because the manual asks a compensation to do so in its own body."""
    is_undo = undo_reason().kind != "unknown"
    return await post(
        customer, function, key=key if is_keyed else None, reference=key, is_undo=is_undo, **fields
    )


@activity.defn
async def charge(customer: str, item: str) -> str:
    return await _write(customer, "charge", idempotency_key(), item=item)


@activity.defn
async def refund(customer: str, payment: str) -> str:
    return await _write(customer, "refund", idempotency_key(), reverses=payment)


@activity.defn
async def book(customer: str, item: str) -> str:
    return await _write(customer, "book", idempotency_key(), item=item)


@activity.defn
async def wire(customer: str, item: str) -> str:
    return await _write(customer, "wire", idempotency_key(), is_keyed=False, item=item)


@activity.defn
async def cancel(customer: str, entry: str) -> str:
    return await _write(customer, "cancel", idempotency_key(), reverses=entry)


@activity.defn
async def message(customer: str, item: str) -> str:
    return await _write(customer, "message", idempotency_key(), item=item)


@activity.defn
async def email(customer: str, item: str) -> str:
    return await _write(customer, "email", idempotency_key(), item=item)


async def find_charge(customer: str, item: str) -> str | None:
    return await find(customer, "charge", key=idempotency_key(), item=item, status="active")


async def find_booking(customer: str, item: str) -> str | None:
    return await find(customer, "book", key=idempotency_key(), item=item, status="active")


_PROVIDER = {"rejected": [Declined], "max_provider_delay": timedelta(0)}
_IRREVERSIBLE = {"undo": None, "risk": Risk.HIGH, "idempotent": True, **_PROVIDER}

EMAIL = undoable(email, **_IRREVERSIBLE)
TOOLS = [
    undoable(charge, undo=refund, lookup=find_charge, lookup_by_key=True, idempotent=True, **_PROVIDER),
    undoable(book, undo=cancel, lookup=find_booking, lookup_by_key=True, idempotent=True, **_PROVIDER),
    undoable(
        wire, undo=cancel, idempotent=False, **new_keywords(creates=True, undo_idempotent=True), **_PROVIDER
    ),
    undoable(refund, **_IRREVERSIBLE),
    undoable(message, **_IRREVERSIBLE),
    EMAIL,
]
IMMEDIATE_ACTIVITIES = [charge, book, wire, refund, message]
APPROVED = [refund, message, email]

CAN_DEFER = "defer" in inspect.signature(Limits).parameters
"""On 0.6.0, the email is sent immediately."""
LIMITS = Limits(defer=[EMAIL]) if CAN_DEFER else Limits()
