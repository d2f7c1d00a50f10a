from dataclasses import dataclass

from temporalio import activity

import bank


@dataclass
class Transfer:
    reference: str
    source: str
    target: str
    amount: int


@activity.defn
async def withdraw(transfer: Transfer) -> str:
    return bank.book(transfer.source, -transfer.amount, key=f"{transfer.reference}-out")


@activity.defn
async def refund(transfer: Transfer) -> str:
    return bank.book(transfer.source, transfer.amount, key=f"{transfer.reference}-back")


@activity.defn
async def deposit(transfer: Transfer) -> str:
    return bank.book(transfer.target, transfer.amount, key=f"{transfer.reference}-in")


from rescind import Risk, undoable


async def find_withdrawal(transfer: Transfer) -> str | None:
    return None if bank.find(f"{transfer.reference}-back") else bank.find(f"{transfer.reference}-out")


async def find_deposit(transfer: Transfer) -> str | None:
    return bank.find(f"{transfer.reference}-in")


undoable(
    withdraw,
    undo=refund,
    lookup=find_withdrawal,
    idempotent=True,  # the bank ignores a repeated key
    undoes_remainder=True,  # a repeated refund books nothing more, so it can simply be retried
    effect_id=lambda args, result: args.transfer.reference,  # the same reference is the same withdrawal
    rejected=[bank.Declined],  # nothing was booked
)
undoable(deposit, undo=None, risk=Risk.HIGH, lookup=find_deposit, idempotent=True, rejected=[bank.Declined])
