"""A fake bank that books each key once, and the steps that use it."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Create, Risk, idempotency_key, undoable

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))
balances, full_mailboxes = {"ada": 100, "ben": 0}, {"ben"}
booked_keys: set[str] = set()
refunded_keys: set[str] = set()
sent_keys: set[str] = set()


class Declined(Exception):
    pass


def book(account: str, amount: int, key: str) -> None:
    if account not in balances:
        raise Declined("no such account")
    if key not in booked_keys:
        booked_keys.add(key)
        balances[account] += amount


@activity.defn
async def withdraw(account: str, amount: int) -> str:
    book(account, -amount, idempotency_key())
    return idempotency_key()


@activity.defn
async def refund(account: str, amount: int, withdrawal: str) -> None:
    book(account, amount, idempotency_key())
    refunded_keys.add(withdrawal)


@activity.defn
async def deposit(account: str, amount: int) -> str:
    book(account, amount, idempotency_key())
    return idempotency_key()


async def find_entry() -> str | None:
    return idempotency_key() if idempotency_key() in booked_keys - refunded_keys else None


@activity.defn
async def send_receipt(account: str) -> None:
    if account in full_mailboxes:
        full_mailboxes.remove(account)
        raise Declined("the mailbox is full")
    sent_keys.add(idempotency_key())


undoable(withdraw, undo=refund, writes=Create(lookup=find_entry), idempotent=True, rejected=[Declined])
undoable(
    deposit, undo=None, risk=Risk.HIGH, writes=Create(lookup=find_entry), idempotent=True, rejected=[Declined]
)
undoable(send_receipt, undo=None, risk=Risk.HIGH, idempotent=True, rejected=[Declined])


async def call(step, *args):
    return await workflow.execute_activity(step, args=args, **OPTIONS)
