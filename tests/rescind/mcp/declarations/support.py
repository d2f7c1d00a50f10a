"""Runs declared tools through the worker's real activity wrappers and a real ledger."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from mcp import Client
from temporalio.exceptions import ApplicationError

from rescind import Catalogue
from rescind.mcp.declarations import DeclaredTools
from rescind.testing._harness import CrashingRuntime, StepHarness, create_crashing_runtime


class Connection:
    """A client that records its calls, and can act between the server's response and its delivery."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.calls: list[str] = []
        self.after: dict[str, Callable[[], object]] = {}

    async def call_tool(self, name: str, arguments: dict[str, Any]):
        self.calls.append(name)
        result = await self.client.call_tool(name, arguments)
        self.after.pop(name, bool)()
        return result

    def lose_response(self, name: str, then: Callable[[], object] = bool) -> None:
        def lose() -> None:
            then()
            raise ConnectionResetError

        self.after[name] = lose


@dataclass
class Steps:
    """Creates steps of declared tools."""

    tools: DeclaredTools
    runtime: CrashingRuntime

    def create(self, name: str, /, **arguments: Any) -> StepHarness:
        return StepHarness(self.tools[name], self.runtime, self.tools[name].request_type(**arguments))

    async def run(self, name: str, /, **arguments: Any) -> StepHarness:
        step = self.create(name, **arguments)
        await step.run_with_retries()
        return step

    async def preview(self, *steps: StepHarness):
        return await self.tools.preview_undo([await step.get_record() for step in steps])


@asynccontextmanager
async def open_steps(tools: DeclaredTools, dsn: str) -> AsyncIterator[Steps]:
    runtime = create_crashing_runtime(Catalogue(tools), dsn)
    async with runtime.open_for_worker("declarations"):
        yield Steps(tools, runtime)


async def get_failure(work: Awaitable[Any]) -> ApplicationError:
    try:
        result = await work
    except ApplicationError as error:
        return error
    raise AssertionError(f"succeeded with {result!r}")
