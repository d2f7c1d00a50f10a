"""The sandbox as the tests of the tools see it: told to misbehave, and looked at from outside."""

from __future__ import annotations

import asyncio
import os
import threading
import time
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from typing import Any
from urllib.parse import urljoin, urlsplit

import httpx
import pytest
import stripe

from rescind import Call
from rescind._core.contract._models import Request
from tests.rescind.tools.clocks import pause_loop_clock


class FakeProviders:
    """The providers from outside: what they hold, and how they are told to misbehave."""

    def __init__(self, environment: dict[str, str], client: httpx.AsyncClient) -> None:
        self.environment, self._client = environment, client
        self.stripe = stripe.StripeClient(
            environment["RESCIND_STRIPE_API_KEY"],
            base_addresses={"api": environment.get("RESCIND_STRIPE_API_BASE", stripe.DEFAULT_API_BASE)},
        )

    async def call_stripe[ResultT](self, call: Callable[..., ResultT], *given: Any) -> ResultT:
        """A call of Stripe's own client, in its usual form."""
        return await asyncio.to_thread(call, *given)

    async def inject_fault(self, operation: str, fault: str, **plan: Any) -> int:
        """The next call of this operation meets this fault; the plan's number."""
        body = {"operation": operation, "fault": fault, **plan}
        response = await self._client.post("/admin/faults", json=body)
        response.raise_for_status()
        return int(response.json()["number"])

    async def clear_faults(self, number: int | None = None) -> None:
        """This plan is gone, or no plan is left."""
        path = "/admin/faults" if number is None else f"/admin/faults/{number}"
        (await self._client.delete(path)).raise_for_status()

    async def calls(self, operation: str, *, key: str | None = None) -> list[dict[str, Any]]:
        """The calls of one operation that came, oldest first."""
        found: list[dict[str, Any]] = await self.get(
            "/admin/calls", operation=operation, **({"key": key} if key else {})
        )
        return found

    async def get(self, path: str, **params: str) -> Any:
        """What the sandbox answers to a read."""
        response = await self._client.get(path, params=params)
        response.raise_for_status()
        return response.json()

    async def post(self, path: str, body: dict[str, Any]) -> None:
        """Somebody else asks a provider for something."""
        key = {"Idempotency-Key": str(uuid.uuid4())}
        (await self._client.post(path, json=body, headers=key)).raise_for_status()

    async def new_order(self, status: str = "pending") -> str:
        """Enter an order, and answer with its id."""
        name = f"O-{uuid.uuid4()}"
        await self.enter_order(name, status)
        return name

    async def enter_order(self, name: str, status: str) -> None:
        """Enter an order with this id."""
        order = {"id": name, "customer": "Ada", "email": "ada@example.com", "total": 4200, "status": status}
        (await self._client.post("/crm/orders", json=order)).raise_for_status()

    async def order(self, name: str) -> dict[str, Any]:
        """An order without its version, which nobody depends on."""
        found: dict[str, Any] = await self.get(f"/crm/orders/{name}")
        return {field: value for field, value in found.items() if field != "version"}

    async def change_order(self, name: str, status: str, reference: str | None = None) -> None:
        """Somebody else changes an order's status."""
        change = {"status": status, "reference": reference}
        (await self._client.patch(f"/crm/orders/{name}", json=change)).raise_for_status()

    async def list_active_bookings(self, system: str, guest: str) -> list[dict[str, Any]]:
        """The bookings of flights, hotels or blind that stand for this person."""
        path = "/admin/blind/bookings" if system == "blind" else f"/{system}/bookings"
        whose = "passenger" if system == "flights" else "guest"
        return [each for each in await self.get(path) if each[whose] == guest and each["status"] == "booked"]

    async def mark_sold_out(self, system: str, name: str) -> None:
        """Nothing is left of a flight or hotel."""
        (await self._client.put(f"/admin/stock/{system}/{name}", json={"left": 0})).raise_for_status()

    async def mails(self, to: str) -> list[dict[str, Any]]:
        """The mails to an address, oldest first."""
        return [each for each in await self.get("/mails") if to in each["recipients"]]

    async def new_customer(self) -> str:
        """A customer at Stripe."""
        told = {"email": "ada@example.com", "name": "Ada"}
        return (await self.call_stripe(self.stripe.v1.customers.create, told)).id

    async def invoices(self, customer: str) -> list[stripe.Invoice]:
        """The customer's invoices, newest first."""
        return list((await self.call_stripe(self.stripe.v1.invoices.list, {"customer": customer})).data)


def make_call[RequestT: Request](request: RequestT) -> Call[RequestT]:
    """A call with keys of its own."""
    key = f"rsc-{uuid.uuid4().hex}"
    return Call[RequestT](request=request, key=key, undo_key=f"{key}-u")


def new_address() -> str:
    """A mail address that no other test uses."""
    return f"{uuid.uuid4().hex}@example.com"


@asynccontextmanager
async def connect_fake_providers(stack_environment: dict[str, str]) -> AsyncGenerator[FakeProviders]:
    """The sandbox of these stand-ins, without a plan before and after."""
    base = "{0.scheme}://{0.netloc}".format(urlsplit(stack_environment["RESCIND_CRM_URL"]))
    async with httpx.AsyncClient(base_url=base, trust_env=False, verify=False, timeout=30) as client:
        made = FakeProviders(stack_environment, client)
        await made.clear_faults()
        yield made
        await made.clear_faults()


@contextmanager
def pause_timeouts_until(fault: str) -> Generator[None]:
    """Let no client time out until a call has met the fault. Leave once the provider has finished that call."""
    url, has_left = urljoin(os.environ["RESCIND_CRM_URL"], "/admin/calls"), threading.Event()

    def list_calls() -> list[dict[str, Any]]:
        calls = httpx.get(url, trust_env=False, verify=False, timeout=60).json()
        return [call for call in calls if call["fault"] == fault]

    def wait_for_call() -> None:
        while not (has_left.wait(0.05) or list_calls()[earlier:]):
            pass

    earlier = len(list_calls())
    with pause_loop_clock() as resume, ThreadPoolExecutor() as watcher:
        watcher.submit(wait_for_call).add_done_callback(lambda _: resume())
        try:
            yield
        finally:
            has_left.set()
    while any(call["under_way"] for call in list_calls()[earlier:]):
        time.sleep(0.05)


@contextmanager
def timeouts_for(fault: str) -> Generator[None]:
    """If the fault lasts until the client gives up, make it give up soon after the call has arrived."""
    if fault not in ("hang", "hang_after"):
        yield
        return
    with pytest.MonkeyPatch.context() as patch, pause_timeouts_until(fault):
        patch.setenv("RESCIND_HTTP_SECONDS", "0.2")
        patch.setenv("RESCIND_MAIL_SECONDS", "0.2")
        yield


@pytest.fixture
async def sandbox(
    stack_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[FakeProviders]:
    """The sandbox of the stand-ins, and a worker's environment that points at it and has little patience."""
    for name, value in stack_environment.items():
        if name.startswith("RESCIND_"):
            monkeypatch.setenv(name, value)
    monkeypatch.setenv("RESCIND_HTTP_SECONDS", "1.5")
    monkeypatch.setenv("RESCIND_MAIL_SECONDS", "3")
    async with connect_fake_providers(stack_environment) as made:
        yield made
