"""Fakes of the tutorial's three services. Like most payment APIs, they ignore a repeated idempotency key."""

entries: dict[str, tuple[str, str, int]] = {}  # the order, kind and amount of each key
refunded: set[str] = set()
frozen_payouts = {"gala"}


class Declined(Exception):
    """The service said no, and changed nothing."""


def create(kind: str, order: str, event: str, cents: int, *, key: str) -> str:
    if kind == "ticket" and event == "final":
        raise Declined("the final is sold out")
    if kind == "payout" and event in frozen_payouts:
        frozen_payouts.remove(event)  # the next request succeeds
        raise Declined("the organizer's account is frozen")
    entries.setdefault(key, (order, kind, cents))
    return key  # also serves as the entry's ID


def refund(payment: str, *, key: str) -> None:
    order, _, cents = entries[payment]
    entries.setdefault(key, (order, "payment", -cents))
    refunded.add(payment)


def find(*, key: str) -> str | None:
    return key if key in entries and key not in refunded else None
