"""A step that gives a customer a voucher, and asks for approval if the voucher is worth more than 50 euros."""

from temporalio import activity

from rescind import Create, idempotency_key, require_approval, undoable
from shop import Service

vouchers = Service("voucher")


@activity.defn
def issue_voucher(customer: str, cents: int) -> str:
    if cents > 5000:
        require_approval("the voucher is worth more than 50 euros")
    return vouchers.create(customer, f"{cents} cents", key=idempotency_key())


def find_voucher() -> str | None:
    return vouchers.find(key=idempotency_key())


@activity.defn
def revoke_voucher(voucher: str) -> None:
    vouchers.cancel(voucher, key=idempotency_key())


VOUCHER = undoable(issue_voucher, undo=revoke_voucher, writes=Create(lookup=find_voucher), idempotent=True)
