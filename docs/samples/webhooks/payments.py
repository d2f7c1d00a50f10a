"""The payment's call, lookup and compensation, which the three recipes of "Steps that finish later" share."""

import os
from typing import Any

import httpx
from temporalio import activity

from rescind import Applied, Create, idempotency_key, undoable

UNPAID = ("declined", "voided", "refunded")
client = httpx.AsyncClient(timeout=5)


async def send(method: str, path: str, **options: Any) -> Any:
    response = await client.request(method, os.environ["PAYMENTS_URL"] + path, **options)
    return response.raise_for_status().json()


async def create(order: str, route: str | None) -> dict:
    """Create the payment once, and return its current state. If your provider replays its first response, fetch it."""
    info, webhook = activity.info(), route and os.environ["SHOP_URL"] + route
    body = {"order": order, "webhook": webhook, "workflow": info.workflow_id, "activity": info.activity_id}
    return await send("POST", "/payments", json=body, headers={"Idempotency-Key": idempotency_key()})


@activity.defn
async def find_paid(order: str) -> Applied[str] | None:
    payment = await send("GET", "/payments", params={"key": idempotency_key()})
    if payment is None or payment["status"] in UNPAID:
        return None
    return Applied(result=payment["id"], partial=payment["status"] != "paid")


@activity.defn
async def cancel_payment(payment: str) -> None:
    key = idempotency_key()
    try:
        await send("POST", f"/payments/{payment}/void", headers={"Idempotency-Key": f"{key}-void"})
    except httpx.HTTPStatusError as error:
        if error.response.status_code != 409:  # 409: it has settled, perhaps just now
            raise
        await send("POST", f"/payments/{payment}/refund", headers={"Idempotency-Key": key})


@activity.defn
async def ship(order: str) -> str:
    return f"shipped {order}"


@activity.defn
async def recall(order: str) -> None:
    print("recalled", order, "if it was on its way")


undoable(ship, undo=recall, writes=Create(), idempotent=True, undo_if_unsure=True, undoes_remainder=True)
