"""Runs the fake providers, SMTP server and Stripe API in one process, on one database."""

import asyncio
import signal
from collections.abc import Mapping
from contextlib import AsyncExitStack

from starlette.types import ASGIApp

from embedded.sandbox import wire


async def serve(dsn: str, host: str, ports: Mapping[str, int]) -> None:
    """Serve the services in `ports` (`sandbox`, `mail`, `stripe`) until SIGTERM or SIGINT.

    Waits for the database. Exits the process if a service cannot start.
    """
    stopped = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopped.set)
    async with AsyncExitStack() as stack:
        if "mail" in ports:
            from embedded.mail import receiving  # noqa: PLC0415 - what is not served is not imported

            await stack.enter_async_context(receiving(dsn, host, ports["mail"]))
        if applications := _build_http_apps(dsn, ports):
            await wire.serve(applications, host, stopped)
        else:
            await stopped.wait()


def _build_http_apps(dsn: str, ports: Mapping[str, int]) -> dict[int, ASGIApp]:
    applications: dict[int, ASGIApp] = {}
    if "sandbox" in ports:
        from embedded.sandbox.application import application  # noqa: PLC0415

        applications[ports["sandbox"]] = application(dsn)
    if "stripe" in ports:
        from embedded.stripe.front import application as front  # noqa: PLC0415

        applications[ports["stripe"]] = front(dsn)
    return applications
