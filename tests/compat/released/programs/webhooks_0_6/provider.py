import asyncio

import httpx
from fastapi import BackgroundTasks, FastAPI, Header, HTTPException

app = FastAPI()
payments: dict[str, dict] = {}


async def confirm(payment: dict) -> None:
    await asyncio.sleep(1)
    if payment["status"] == "pending":
        payment["status"] = "declined" if payment["order"] == "piano" else "paid"
        if payment["webhook"]:
            async with httpx.AsyncClient() as client:
                await client.post(payment["webhook"], json=payment)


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
