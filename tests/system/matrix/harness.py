"""Runs one cell on its own workers and proxies, so that a fault never has to wait for another saga."""

import asyncio
import json
import time
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from temporalio.client import Client

from rescind._core.ledger._views import SagaView
from rescind.ledger import Ledger
from tests.rescind.sagas import Handle, event_name
from tests.support.faults import Fault, Seen
from tests.support.faults.git import GitFaults
from tests.support.faults.http_proxy import HttpFaults
from tests.support.faults.postgres import PostgresFaults
from tests.support.faults.process import Process
from tests.support.faults.providers import CHAT, DOCKER, ECS, S3
from tests.support.faults.script import Script
from tests.system.harness import STALL_SECONDS, fetch_verified_saga, run_example_worker, wait_for_outcome
from tests.system.matrix.cells import FAULTS, LATE_SECONDS, MAIN_OPERATIONS, Cell, Step, Trouble
from tests.system.matrix.resources import Places, request_of


@dataclass
class Ended:
    """How one cell's saga ended, and what its provider saw.

    Attributes:
        closed: The outcome, as `wait_for_outcome` names it.
        report: The report in the failure's details, or the workflow's result.
        seen: The calls of the operation that had the fault.
        view: The saga in the ledger.
        error: Why the cell could not be run as planned, or an empty string.
    """

    cell: Cell
    closed: str = "RUNNING"
    report: dict[str, Any] | None = None
    seen: list[Seen] = field(default_factory=list[Seen])
    view: SagaView | None = None
    error: str = ""


@dataclass
class Deployment:
    """A cell's task queue, and an environment in which its step goes through `proxy`."""

    cell: Cell
    places: Places
    client: Client
    environment: dict[str, str]
    proxy: Script
    operation: str

    def run_worker(self, **settings: str) -> AbstractAsyncContextManager[Process]:
        log = self.places.folder / f"{self.cell.name}-{time.time_ns()}.log"
        return run_example_worker(self.environment | settings, self.cell.name, log)

    async def start_saga(self) -> Handle:
        """Start the workflow. Do so before starting a worker, so that the test is first at the gate."""
        name = self.cell.name
        return await self.client.start_workflow(
            "ProvisionEnvironment", request_of(self.cell), id=name, task_queue=name
        )

    def list_calls(self) -> list[Seen]:
        return [seen for seen in self.proxy.calls() if seen.operation == self.operation]

    async def fetch_saga(self, handle: Handle) -> SagaView | None:
        async with Ledger(self.environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
            return await fetch_verified_saga(ledger, self.client, handle)

    async def resume(self, worker: Process) -> None:
        """Let a suspended worker's call go on. A graceful shutdown then waits for the attempt to report."""
        await self.proxy.release()
        worker.resume()
        await self.proxy.wait_until_idle()
        worker.terminate()
        await worker.ended(within=STALL_SECONDS)


@asynccontextmanager
async def deploy(cell: Cell, places: Places, client: Client) -> AsyncGenerator[Deployment]:
    """Start the cell's proxies and plan its faults."""
    environment = places.stack | places.aliases([cell])
    operation = cell.operation or MAIN_OPERATIONS[cell.step]
    async with AsyncExitStack() as stack:
        proxy, settings = await _start_proxy(cell.step, cell.name, places, stack)
        proxy.late = LATE_SECONDS
        await proxy.plan(operation, FAULTS[cell.trouble])
        environment |= settings
        if cell.doomed:
            chat, settings = await _start_proxy(Step.NOTIFICATION, cell.name, places, stack)
            await chat.plan("post", [Fault.REFUSE])
            environment |= settings
        yield Deployment(cell, places, client, environment, proxy, operation)


async def _start_proxy(
    step: Step, name: str, places: Places, stack: AsyncExitStack
) -> tuple[Script, dict[str, str]]:
    """Return a proxy for the step's provider, and the setting that makes a worker use it."""
    start = stack.enter_async_context
    match step:
        case Step.BRANCH:
            git = await start(GitFaults(places.repositories[name]))
            return git, {"RESCIND_GIT_REMOTES": json.dumps({name: git.url})}
        case Step.BUCKET:
            s3 = await start(HttpFaults(places.stack["RESCIND_S3_ENDPOINT"], S3))
            return s3, {"RESCIND_S3_ENDPOINT": s3.url}
        case Step.SCHEMA:
            admin_dsn, dsn = places.databases[name]
            postgres = await start(PostgresFaults(admin_dsn, {"migrate": rf'create\s+table\s+"{name}"'}))
            return postgres, {"RESCIND_DATABASES": json.dumps({name: postgres.through(dsn)})}
        case Step.SERVICE:
            ecs = await start(HttpFaults(places.stack["RESCIND_ECS_ENDPOINT"], ECS))
            return ecs, {"RESCIND_ECS_ENDPOINT": ecs.url}
        case Step.CONTAINER:
            docker = await start(HttpFaults(f"unix://{places.engine}", DOCKER))
            return docker, {"RESCIND_DOCKER_HOST": docker.url.replace("http:", "tcp:")}
        case Step.NOTIFICATION:
            server, _, hook = places.hooks[name].partition("/hook/")
            chat = await start(HttpFaults(server, CHAT))
            return chat, {"RESCIND_CHAT_WEBHOOKS": json.dumps({name: f"{chat.url}/hook/{hook}"})}


async def run_cell(cell: Cell, places: Places, client: Client) -> Ended:
    """Run the cell's saga. If its worker is killed or suspended, a second one takes over."""
    async with deploy(cell, places, client) as deployment, AsyncExitStack() as workers:
        handle = await deployment.start_saga()
        first = await workers.enter_async_context(deployment.run_worker())
        if cell.trouble.waits_at_the_gate:
            await _interrupt_held_call(deployment, first, handle)
        if cell.trouble.strikes_the_worker:
            await workers.enter_async_context(deployment.run_worker())
        outcome, report = await wait_for_outcome(handle)
        if cell.trouble is Trouble.STOPPED:
            await deployment.resume(first)
        await deployment.proxy.wait_until_idle()
        calls = deployment.list_calls()
        error = "" if calls else f"the saga ended before it called {deployment.operation}"
        return Ended(cell, outcome, report, calls, await deployment.fetch_saga(handle), error)


async def _interrupt_held_call(deployment: Deployment, worker: Process, handle: Handle) -> None:
    """A signal is sent without yielding to the event loop, so the call cannot leave the gate before it."""
    await deployment.proxy.held(STALL_SECONDS)
    match deployment.cell.trouble:
        case Trouble.CANCELLED:
            await asyncio.wait_for(_deliver_cancellation(handle), STALL_SECONDS)
            await deployment.proxy.release()
        case Trouble.STOPPED:
            worker.stop()
        case _:
            await worker.kill()


async def _deliver_cancellation(handle: Handle) -> None:
    await handle.cancel()
    is_requested = False
    async for event in handle.fetch_history_events(wait_new_event=True):
        is_requested |= event_name(event) == "workflow_execution_cancel_requested"
        if is_requested and event_name(event) == "workflow_task_completed":
            return
