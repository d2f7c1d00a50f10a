"""A worker process for the copies of the shop in its folder."""

import asyncio
import json
import os
import signal
import sys
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from inspect import signature
from pathlib import Path

from temporalio import activity
from temporalio.client import Client
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput, Interceptor, Worker

import rescind
from rescind.cli import connect
from rescind.ledger import install
from rescind.reconciliation import Pace
from rescind.recovery import Sweeping
from tests.system.applications.deploys.bank import notify
from tests.system.applications.program import get_client
from tests.system.applications.worker import Webhook

PACKAGES: dict[str, list[str]] = json.loads(Path("queues.json").read_text())
"""The copies of the shop that use each task queue."""
STEPS = {name: import_module(f"{name}.steps") for names in PACKAGES.values() for name in names}
ORDERS = {name: import_module(f"{name}.orders").Order for name in STEPS}

# The trial approves by itself. It also runs this worker on 0.7.0, which lacks the option.
_NO_APPROVERS = (
    {"approval_alerts": []} if "approval_alerts" in signature(rescind.RescindPlugin).parameters else {}
)

# The trial brings sweeps and automatic retries forward when it needs them.
PLUGIN = rescind.RescindPlugin(
    tools=[tool for steps in STEPS.values() for tool in steps.TOOLS],
    alerts=[Webhook()],
    pace=Pace(alerts=(), retries=()),
    sweeping=Sweeping(every=timedelta(hours=1), stalled_after=1, no_progress_after=timedelta(hours=1)),
    strict_sandbox=True,
    quick_steps=True,
    **_NO_APPROVERS,
)


class HoldRequests(Interceptor):
    """In the state `approved_early`, a request's activity returns only once the workflow has accepted the decision."""

    def intercept_activity(self, inner: ActivityInboundInterceptor) -> ActivityInboundInterceptor:
        return _HeldRequest(inner)


class _HeldRequest(ActivityInboundInterceptor):
    async def execute_activity(self, call: ExecuteActivityInput) -> object:
        result, info = await super().execute_activity(call), activity.info()
        if info.workflow_id.endswith("-approved_early") and info.activity_id.endswith("/ask"):
            handle = activity.client().get_workflow_handle(info.workflow_id)
            async for event in handle.fetch_history_events(wait_new_event=True):
                if event.HasField("workflow_execution_update_accepted_event_attributes"):
                    break
        return result


def create_worker(client: Client, queue: str) -> Worker:
    return Worker(
        client,
        task_queue=queue,
        workflows=[] if queue == "remote" else [ORDERS[name] for name in PACKAGES[queue]],
        activities=[notify, *(each for name in PACKAGES[queue] for each in STEPS[name].ACTIVITIES)],
        interceptors=[HoldRequests()],
        max_cached_workflows=0 if queue == "shared" else 1000,  # either version may get each task
        disable_eager_activity_execution=queue == "shared",
        graceful_shutdown_timeout=timedelta(seconds=10),
    )


async def serve(queues: list[str]) -> None:
    """Serve the task queues until SIGTERM. The worker of the remote steps has no plugin."""
    install(os.environ["RESCIND_LEDGER_DSN"])
    get_client().timeout = 60  # a busy machine must add no fault
    for package in ("worker.forward", "worker"):  # the second is that of 0.11.0, and 0.7.0 lacks the module
        with suppress(ImportError):
            calls = import_module(f"rescind._core.{package}._scheduled_calls")
            calls._ALERT_ATTEMPT, calls._LAST_ATTEMPT = 3, 1000  # alert early, and outlast the other cells
    client, plain_client, stop = await connect(plugins=[PLUGIN]), await connect(), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)

    async def run(worker: Worker) -> None:
        async with worker:
            await stop.wait()

    workers = [create_worker(plain_client if queue == "remote" else client, queue) for queue in queues]
    print("polling with", Path(rescind.__file__).parents[1])  # noqa: T201 - signals readiness
    await asyncio.gather(*map(run, workers))


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1:]))
