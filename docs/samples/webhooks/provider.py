import asyncio

import httpx
from fastapi import BackgroundTasks, FastAPI, Header, HTTPException

app = FastAPI()
payments: dict[str, dict] = {}


async def send_webhook(payment: dict) -> None:
    if payment["webhook"]:
        async with httpx.AsyncClient() as client:
            (await client.post(payment["webhook"], json=payment)).raise_for_status()


async def confirm(payment: dict) -> None:
    """Decline a piano. For any other order, the customer's first card fails and the second one pays."""
    for status in ["declined"] if payment["order"] == "piano" else ["failed", "paid"]:
        await asyncio.sleep(1)
        if payment["status"] in ("pending", "failed"):
            payment["status"] = status
            await send_webhook(payment)


@app.post("/payments")
async def create(body: dict, tasks: BackgroundTasks, idempotency_key: str = Header()) -> dict:
    if idempotency_key not in payments:
        payments[idempotency_key] = body | {"id": idempotency_key, "status": "pending"}
        tasks.add_task(confirm, payments[idempotency_key])
    return payments[idempotency_key]


@app.get("/payments")
async def search(key: str) -> dict | None:
    return payments.get(key)


@app.post("/payments/{key}/void")
async def void(key: str) -> None:
    if payments[key]["status"] in ("paid", "refunded"):
        raise HTTPException(409)
    payments[key]["status"] = "voided"


@app.post("/payments/{key}/refund")
async def refund(key: str) -> None:
    payments[key]["status"] = "refunded"
