from temporalio import activity

from activities import CHARGE, RESERVE, SHIP, find_parcel, ship
from rescind import Risk, undoable


@activity.defn
def ship_express(order: str, item: str) -> str:
    """Send the item by express, which cannot be recalled."""
    return ship(order, item)


EXPRESS = undoable(ship_express, undo=None, risk=Risk.HIGH, lookup=find_parcel, idempotent=True)
TOOLS = [RESERVE, CHARGE, SHIP, EXPRESS]


@activity.defn
def send_receipt(order: str) -> None:
    """Email the receipt to the customer."""
    print(f"The receipt for order {order} is sent.")


TOOLS.append(undoable(send_receipt, undo=None, risk=Risk.HIGH, idempotent=False))
