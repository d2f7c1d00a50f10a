"""Clients of the fake providers, which have no fault plan and an empty log in each test."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import httpx
import pytest
import stripe

from embedded import Description


@dataclass
class ProviderClients:
    """Real clients of the providers. `http` also reaches their administration."""

    http: httpx.AsyncClient
    stripe: stripe.StripeClient
    mail_port: int

    async def plan(self, operation: str, fault: str, **more: Any) -> dict[str, Any]:
        """Inject a fault into the next call of an operation."""
        answer = await self.http.post("/admin/faults", json={"operation": operation, "fault": fault, **more})
        assert answer.status_code == 201, answer.text
        return answer.json()

    async def list_calls(self, operation: str) -> list[dict[str, Any]]:
        """Return the calls of an operation, oldest first."""
        return (await self.http.get("/admin/calls", params={"operation": operation})).json()

    async def reset(self) -> None:
        """Delete the fault plans and the log."""
        await self.http.delete("/admin/faults")
        await self.http.delete("/admin/calls")


@pytest.fixture
async def ask(stack: Description) -> AsyncIterator[ProviderClients]:
    urls = {name: f"http://{service.address}" for name, service in stack.services.items()}
    transport = stripe.HTTPXClient(timeout=60)  # Stripe's other transports repeat a DELETE by themselves.
    payments = stripe.StripeClient(
        "sk_test_stand_in",
        base_addresses={"api": urls["stripe"]},
        max_network_retries=0,
        http_client=transport,
    )
    async with httpx.AsyncClient(base_url=urls["sandbox"], trust_env=False, verify=False, timeout=60) as http:
        clients = ProviderClients(http, payments, stack.services["mail"].port)
        await clients.reset()
        yield clients
        await clients.reset()
    await transport.close_async()
