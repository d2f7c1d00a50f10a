"""Declarations for providers with quirks, each with a fake of its provider."""

from datetime import timedelta
from itertools import count

from temporalio import activity

from rescind import Applied, Create, CreateNamed, GetOrCreate, Increment, Retries, idempotency_key, undoable

ACCOUNT_ID = "acct-live"
numbers = count(1)
tickets: dict[str, str] = {}
members: set[tuple[str, str]] = set()
points: dict[str, int] = {}
accounts: set[str] = set()
mailboxes: set[str] = set()
rows: dict[str, str] = {}
used_keys: set[str] = set()


@activity.defn
async def open_ticket(order: str) -> str:
    tickets[ticket := f"ticket-{next(numbers)}"] = order
    return ticket


@activity.defn
async def close_ticket(ticket: str) -> None:
    tickets.pop(ticket, None)


async def find_ticket(order: str) -> str | None:
    return next((ticket for ticket in reversed(tickets) if tickets[ticket] == order), None)


# The help desk has no idempotency keys, and no field in which to store one, so the lookup searches by order. Rescind
# also runs it before the call, and never closes a ticket that existed then. Other sagas wait before they open a
# ticket for the same order.
undoable(
    open_ticket,
    undo=close_ticket,
    writes=CreateNamed("tickets/{order}", lookup=find_ticket),
    idempotent=False,
    undoes_remainder=True,  # closing a closed ticket does nothing
)


@activity.defn
async def add_member(group: str, user: str) -> None:
    members.add((group, user))


@activity.defn
async def remove_member(group: str, user: str) -> None:
    members.discard((group, user))


async def find_member(group: str, user: str) -> bool | None:
    return (group, user) in members or None


undoable(
    add_member,
    undo=remove_member,
    writes=GetOrCreate("{group}/{user}", lookup=find_member),
    idempotent=True,
    undoes_remainder=True,
)


def is_new_request(key: str) -> bool:
    """Deduplicate by key, also after an undo."""
    is_new = key not in used_keys
    used_keys.add(key)
    return is_new


@activity.defn
async def add_points(amount: int) -> str:
    if is_new_request(idempotency_key()):
        points[idempotency_key()] = amount
    return idempotency_key()


@activity.defn
async def subtract_points(amount: int, entry: str) -> None:
    if is_new_request(idempotency_key()):
        points[entry] -= amount


async def find_points() -> str | None:
    return idempotency_key() if points.get(idempotency_key()) else None


undoable(add_points, undo=subtract_points, writes=Increment(lookup=find_points), idempotent=True)


@activity.defn
async def create_account(user: str) -> str:
    accounts.add(user)
    mailboxes.add(user)
    return user


@activity.defn
async def delete_account(user: str) -> None:
    mailboxes.discard(user)
    accounts.discard(user)


async def find_account(user: str) -> Applied[str] | None:
    return Applied(result=user, partial=user not in mailboxes) if user in accounts else None


undoable(
    create_account,
    undo=delete_account,
    undo_retries=Retries(maximum_attempts=20, maximum_interval=timedelta(minutes=1)),
    undo_timeout=timedelta(seconds=20),
    writes=GetOrCreate("{user}", lookup=find_account),
    idempotent=True,
    undoes_remainder=True,
)


def define_keyed_provider(do: str, undo: str):
    """Return the activity, compensation and lookup of a provider with idempotency keys."""

    async def create(name: str) -> dict[str, str]:
        if is_new_request(idempotency_key()):
            rows[idempotency_key()] = name
        return {"id": idempotency_key()}

    async def delete(row: dict[str, str]) -> None:
        if is_new_request(idempotency_key()):
            rows.pop(row["id"], None)

    async def find() -> dict[str, str] | None:
        return {"id": idempotency_key()} if idempotency_key() in rows else None

    return activity.defn(name=do)(create), activity.defn(name=undo)(delete), find


add_record, delete_record, find_record = define_keyed_provider("add_record", "delete_record")
create_server, delete_server, find_server = define_keyed_provider("create_server", "delete_server")
create_invoice, void_invoice, find_invoice = define_keyed_provider("create_invoice", "void_invoice")
book_seat, cancel_seat, find_seat = define_keyed_provider("book_seat", "cancel_seat")

undoable(
    add_record,
    undo=delete_record,
    writes=Create(lookup=find_record),
    idempotent=False,
    undoes_remainder=True,
    max_provider_delay=timedelta(minutes=2),
)
undoable(
    create_server,
    undo=delete_server,
    writes=Create(lookup=find_server),
    idempotent=True,
    verify_within=timedelta(minutes=10),
)
undoable(
    create_invoice,
    undo=void_invoice,
    writes=Create(lookup=find_invoice),
    idempotent=True,
    system=lambda args: ACCOUNT_ID,
)
undoable(
    book_seat,
    undo=cancel_seat,
    writes=Create(lookup=find_seat),
    idempotent=True,
    failed_if=lambda result: "error" in result,
)
