"""Runs localstripe in this process, on a private Unix socket.

This avoids its defaults of listening on all interfaces and dumping its state to /tmp after every write.
"""
# localstripe has no types, so what comes from it is unknown to a type checker.
# pyright: reportUnknownVariableType=false, reportUnknownArgumentType=false

import pickle
import tempfile
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

import httpx
from aiohttp import web
from localstripe import resources

from embedded.stripe import _clock
from embedded.stripe._routes import merge_routes

_SAMPLE_CUSTOMER = "cus_ada"  # of the fake CRM's sample orders


@dataclass(frozen=True)
class JournaledWrite:
    """A write request with its sequence number and Unix timestamp."""

    number: int
    at: float
    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes


class Localstripe:
    """Access to localstripe's API and in-memory store. Callers must serialize writes."""

    def __init__(self, client: httpx.AsyncClient) -> None:
        self._client = client
        self._store: Any = resources.store

    async def send_request(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> tuple[int, bytes]:
        """Return the status and body of the response."""
        response = await self._client.request(method, target, headers=headers, content=body)
        return response.status_code, response.content

    async def apply_write(self, change: JournaledWrite) -> tuple[int, bytes]:
        """Send a write request with deterministic IDs and timestamps."""
        _clock.set_request_context(change.number, change.at)
        return await self.send_request(change.method, change.target, change.headers, change.body)

    def dump(self) -> bytes:
        """Return the pickled store."""
        return pickle.dumps(dict(self._store))

    def load(self, dumped: bytes | None) -> None:
        """Replace the store with a dump, or clear it if None. Add the sample customer if it is missing."""
        self._store.clear()
        if dumped:
            self._store.update(pickle.loads(dumped))  # noqa: S301 - we wrote it
        if f"customer:{_SAMPLE_CUSTOMER}" not in self._store:
            _clock.set_request_context(0, 0.0)  # journaled writes are numbered from 1
            customer: Any = resources.Customer(name="Ada Example", email="ada@example.com")
            del self._store[f"customer:{customer.id}"]  # localstripe accepts no ID for a new customer
            customer.id = _SAMPLE_CUSTOMER
            self._store[f"customer:{_SAMPLE_CUSTOMER}"] = customer


@asynccontextmanager
async def run_localstripe() -> AsyncGenerator[Localstripe]:
    """Run an empty localstripe inside the block. Only one can run per process."""
    patch_localstripe()
    application: web.Application = import_module("localstripe.server").app
    runner = web.AppRunner(application, access_log=None)
    with tempfile.TemporaryDirectory(prefix="ls-") as folder:
        path = Path(folder) / "s"
        await runner.setup()
        try:
            await web.UnixSite(runner, str(path)).start()
            transport = httpx.AsyncHTTPTransport(uds=str(path), verify=False)
            async with httpx.AsyncClient(
                transport=transport, base_url="http://localstripe", timeout=60, trust_env=False
            ) as client:
                yield Localstripe(client)
        finally:
            await runner.cleanup()


def patch_localstripe() -> None:
    """Patch localstripe's routes, clock, randomness and persistence. Call before importing its server."""
    routes: list[tuple[str, str, Any]] = resources.extra_apis
    routes[:] = merge_routes(routes)
    for name, value in {
        "time": _clock.CLOCK,
        "random": _clock.ID_RANDOM,
        "schedule_webhook": do_nothing,
    }.items():
        setattr(resources, name, value)
    store: Any = resources.Store
    store.dump_to_disk = do_nothing


def do_nothing(*_: object) -> None:
    """Replace localstripe's disk dumps and webhooks."""
