"""An HTTP step with a classifier. The provider is a dictionary."""

import json
from datetime import timedelta

import httpx
from temporalio import activity, workflow

from rescind import Saga, idempotency_key, undoable
from rescind.evidence import http

PAYMENTS: dict[str, str] = {}
"""The order of each key that is paid."""


def answer(request: httpx.Request) -> httpx.Response:
    key = request.headers["Idempotency-Key"]
    PAYMENTS[key] = json.loads(request.content)["order"]
    return httpx.Response(201, json={"id": key})


api = httpx.AsyncClient(base_url="http://provider.invalid", transport=httpx.MockTransport(answer))


@activity.defn
async def repay_card(payment: str) -> None:
    PAYMENTS.pop(payment, None)


async def find_payment() -> str | None:
    return idempotency_key() if idempotency_key() in PAYMENTS else None


@activity.defn
async def pay_by_card(order: str) -> str:
    headers = {"Idempotency-Key": idempotency_key()}
    response = await api.post("/payments", json={"order": order}, headers=headers)
    return str(response.raise_for_status().json()["id"])


undoable(pay_by_card, undo=repay_card, lookup=find_payment, idempotent=True, classify_error=http.proves)


@workflow.defn(sandboxed=False)
class PayOverHttp:
    """Pays for an order."""

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(pay_by_card, order, start_to_close_timeout=timedelta(seconds=30))
            await saga.commit(final=True)
