"""Attempts of a tool's activities without a worker: what is remembered is kept here."""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from pydantic import JsonValue

from rescind import Catalogue, Request, Tool
from rescind._core.worker.runtime._attempt import AttemptContext, set_current_attempt
from rescind.ledger import install
from rescind.testing._harness import StepHarness, create_crashing_runtime

ATTEMPT_SECONDS = 120.0
"""Longer than any healthy call takes on a busy machine."""


class AttemptRunner:
    """The part of the ledger that keeps one call's first before-image."""

    def __init__(self) -> None:
        self.image: JsonValue = None

    async def store(self, image: JsonValue) -> JsonValue:
        """Keep the first image, as the ledger does while an earlier attempt is unproven."""
        self.image = self.image or image
        return self.image

    async def run[InputT, ResultT](
        self, activity: Callable[[InputT], ResultT], given: InputT, *, seconds: float = ATTEMPT_SECONDS
    ) -> ResultT:
        """Run a blocking activity in a thread, as one attempt that has so many seconds."""

        def attempt() -> ResultT:
            set_current_attempt(AttemptContext(self.image, self.store, time.monotonic() + seconds, loop))
            return activity(given)

        loop = asyncio.get_running_loop()
        return await asyncio.to_thread(attempt)

    async def run_async[InputT, ResultT](
        self,
        activity: Callable[[InputT], Awaitable[ResultT]],
        given: InputT,
        *,
        seconds: float = ATTEMPT_SECONDS,
    ) -> ResultT:
        """Run an activity on the event loop, as one attempt that has so many seconds."""
        loop = asyncio.get_running_loop()

        async def attempt() -> ResultT:
            set_current_attempt(AttemptContext(self.image, self.store, time.monotonic() + seconds, loop))
            return await activity(given)

        return await asyncio.create_task(attempt())


@asynccontextmanager
async def open_step(
    tool: Tool[Any, Any], request: Request, stack: dict[str, str]
) -> AsyncGenerator[StepHarness]:
    """Yield a step that runs through the worker's wrappers and the stack's ledger."""
    install(admin := stack["RESCIND_LEDGER_ADMIN_DSN"])
    runtime = create_crashing_runtime(Catalogue([tool]), admin)
    async with runtime.open_for_worker("tools"):
        yield StepHarness(tool, runtime, request)
