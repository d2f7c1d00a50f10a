"""A charge that declines a second payment for the same order. Offer `CHARGE_ONCE` to the agent in place of `CHARGE`.

The activity asks the payment provider whether the order is paid. The check therefore also works across the turns of a
chat, and allows a new payment after a refund.
"""

from temporalio import activity

from activities import charge, find_payment, refund
from rescind import Create, undoable
from rescind.evidence import Refused
from shop import list_records


@activity.defn
def charge_once(order: str, item: str) -> str:
    """Charge the customer's card for an order that is not paid yet."""
    is_paid = any((kind, of) == ("payment", order) for _, kind, of, _ in list_records())
    if is_paid and not find_payment():  # a retry finds this step's own payment
        raise Refused(f"order {order} is already paid")
    return charge(order, item)


# `acts_on` makes two calls of one response for the same order run one after the other.
CHARGE_ONCE = undoable(
    charge_once, undo=refund, writes=Create(lookup=find_payment), idempotent=True, acts_on=("orders/{order}",)
)
