"""The ASGI application that serves all fake providers."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from starlette.types import ASGIApp

from embedded.sandbox import admin, chat, crm, events, flights, hotels, mails, payments, sms
from embedded.sandbox.misbehave import Misbehaving
from embedded.sandbox.operations import sandbox_operation
from embedded.sandbox.plans import Plans
from embedded.sandbox.storage import Storage

DESCRIPTION = """
Fake providers with persistent state. Inject faults with `POST /admin/faults` for subsequent calls, or with
the header `Sandbox-Fault: drop_after` (or `late; seconds=3`) for the call that carries it.
"""


def application(dsn: str) -> ASGIApp:
    """Build the application. It stores its state in `dsn` and waits for that database at startup."""
    storage = Storage(dsn)
    plans = Plans(storage)

    @asynccontextmanager
    async def lifespan(_app: FastAPI) -> AsyncGenerator[None]:
        async with storage:
            await crm.seed(storage)
            yield

    app = FastAPI(title="Rescind fake providers", version="1", description=DESCRIPTION, lifespan=lifespan)
    app.state.storage, app.state.plans = storage, plans
    for module in (crm, flights, hotels, chat, events, sms, payments, mails, admin):
        app.include_router(module.routes)

    @app.get("/health", tags=["admin"])
    async def health() -> dict[str, str]:  # pyright: ignore[reportUnusedFunction] # FastAPI calls it
        """Check the database connection."""
        await storage.rows("select 1")
        return {"status": "ok"}

    return Misbehaving(app, plans, sandbox_operation)
