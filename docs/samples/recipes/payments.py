"""A payment through an HTTP API. `PAYMENTS_URL` is the address of the provider, such as `provider.py`."""

import os
from typing import Any

import httpx
from temporalio import activity

from rescind import Create, idempotency_key, undoable
from rescind.evidence import http

client = httpx.Client(timeout=5)  # shorter than the activity's timeout


def send(method: str, path: str, **options: Any) -> httpx.Response:
    return client.request(method, os.environ["PAYMENTS_URL"] + path, **options).raise_for_status()


@activity.defn
def charge(order: str, item: str) -> str:
    headers = {"Idempotency-Key": idempotency_key()}
    return send("POST", "/payments", json={"order": order, "item": item}, headers=headers).json()["id"]


def find_payment() -> str | None:
    found = send("GET", "/payments", params={"key": idempotency_key(), "status": "paid"}).json()
    return found[0]["id"] if found else None


@activity.defn
def refund(payment: str) -> None:
    send("POST", f"/payments/{payment}/refund", headers={"Idempotency-Key": idempotency_key()})


undoable(
    charge,
    undo=refund,
    writes=Create(lookup=find_payment),
    idempotent=True,
    classify_error=http.proves,
    system=lambda args: os.environ["PAYMENTS_URL"],
)
