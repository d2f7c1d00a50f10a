"""Runs a scenario's workers and workflow. This module must work on every release."""

import asyncio
import inspect
import json
import os
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any

from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.reconciliation import reconciliation_id

Handle = WorkflowHandle[Any, Any]
READY = "the worker has started"


def keep_known(target: Callable[..., object], **options: object) -> dict[str, Any]:
    """Return the options that the running release has, as if the application had added the others after upgrading."""
    known = getattr(target, "model_fields", None) or inspect.signature(target).parameters
    return {name: value for name, value in options.items() if name in known}


async def wait_for_event(handle: Handle, text: str, count: int = 1) -> None:
    """Wait until the workflow exists, and `count` of its events have this text outside their payloads."""
    while True:
        try:
            events = (await handle.fetch_history()).to_json_dict()["events"]
        except RPCError as error:
            if error.status is not RPCStatusCode.NOT_FOUND:
                raise
            events = []
        if sum(text in json.dumps(event) for event in events) >= count:
            return
        await asyncio.sleep(0.1)


async def wait_for_end(_client: Client, handle: Handle) -> Handle:
    with suppress(WorkflowFailureError):
        await handle.result()
    return handle


def terminate_after(text: str, count: int = 1) -> Callable[[Client, Handle], Awaitable[Handle]]:
    """Return a `Scenario.drive` for a workflow that would wait for ever."""

    async def drive(_client: Client, handle: Handle) -> Handle:
        await wait_for_event(handle, text, count)
        await handle.terminate()
        return handle

    return drive


def get_reconciliation(client: Client, handle: Handle) -> Handle:
    return client.get_workflow_handle(reconciliation_id(f"{handle.id}/{handle.first_execution_run_id}"))


async def refresh_and_terminate(reconciliation: Handle, timers: int) -> Handle:
    """End a reconciliation one refresh after its given number of timers.

    A replay notices a surplus command only if the history has a later one, which the refresh provides.
    """
    await wait_for_event(reconciliation, "TIMER_STARTED", timers)
    await reconciliation.signal("look_again")
    await wait_for_event(reconciliation, "TIMER_STARTED", timers + 1)
    await reconciliation.terminate()
    return reconciliation


@dataclass(frozen=True)
class Scenario:
    """How to record one history.

    Attributes:
        workflow: The workflow to start. Its ID and task queue are the scenario's name.
        drive: Acts on the started workflow, and returns the handle to record.
        run: Replaces all of `Stage.run`, for a scenario that starts its own workers.
        is_mixed: Whether the next release runs the activities, as during a rolling upgrade. Some old branches follow
            only a result that the old release's own activities never return.
        start: Options of `start_workflow`. The default `arg` is the scenario's name.
        plugin: Options of `RescindPlugin`.
        worker: Options of `Worker`.
        make_plugins: Returns further plugins, for the worker and for the replay.
    """

    workflow: type
    drive: Callable[[Client, Handle], Awaitable[Handle]] = wait_for_end
    run: Callable[[Stage], Awaitable[Handle]] | None = None
    is_mixed: bool = False
    start: Mapping[str, Any] = field(default_factory=dict)
    plugin: Mapping[str, Any] = field(default_factory=dict)
    worker: Mapping[str, Any] = field(default_factory=dict)
    make_plugins: Callable[[], list[Any]] = list


class Stage:
    """One scenario on the servers that `record_before.py` names in the environment."""

    def __init__(self, module: ModuleType, name: str) -> None:
        self.module, self.name = module, name
        self.scenario: Scenario = module.SCENARIOS[name]
        self.address, self.dsn = os.environ["TEMPORAL_ADDRESS"], os.environ["RESCIND_LEDGER_DSN"]

    async def run(self) -> Handle:
        """Run the scenario, and return the handle to record."""
        if self.scenario.run:
            return await self.scenario.run(self)
        if self.scenario.is_mixed:
            async with (
                self.run_next_release("activities"),
                self.run_worker(no_remote_activities=True) as client,
            ):
                return await self.scenario.drive(client, await self.start(client))
        async with self.run_worker() as client:
            return await self.scenario.drive(client, await self.start(client))

    async def start(self, client: Client) -> Handle:
        options = {"arg": self.name, "id": self.name, "task_queue": self.name, **self.scenario.start}
        return await client.start_workflow(self.scenario.workflow.run, **options)

    @asynccontextmanager
    async def run_worker(self, *, operations: bool = True, **options: Any) -> AsyncGenerator[Client]:
        """Run a worker of this process's release."""
        scenario = self.scenario
        plugin = RescindPlugin(
            self.module.TOOLS, ledger=self.dsn, sweeping=None, operations=operations, **scenario.plugin
        )
        client = await Client.connect(
            self.address, plugins=[*scenario.make_plugins(), plugin], identity="recorder"
        )
        defaults = {"workflows": [scenario.workflow], "activities": self.module.ACTIVITIES}
        async with Worker(client, task_queue=self.name, **{**defaults, **scenario.worker, **options}):
            yield client

    @asynccontextmanager
    async def run_next_release(self, role: str) -> AsyncGenerator[None]:
        """Upgrade the ledger to the next release, and run its worker for `activities` or `workflows`."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", __package__, self.module.__name__, self.name, role),
            env=os.environ | {"PYTHONPATH": os.environ["NEXT_PYTHONPATH"]},
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        try:
            async for line in process.stdout:
                if READY in line.decode():
                    break
            else:
                raise RuntimeError("the next release's worker did not start")
            yield
        finally:
            process.stdin.close()
            await process.communicate()
