"""A tool that emails a receipt, which cannot be undone. Its name is `activity.` plus the activity's name."""

from temporalio import activity

from rescind import Risk, undoable


@activity.defn
def send_receipt(order: str) -> None:
    """Email the receipt to the customer."""
    print(f"The receipt for order {order} is sent.")


RECEIPT = undoable(send_receipt, undo=None, risk=Risk.HIGH, idempotent=False)
