"""An application that uses what release 0.9.0 added. Changing it invalidates the recorded samples.

`python cinema.py QUEUE` runs its worker, which lacks the second step unless `DEPLOYED` is set.
In the working directory, `NAME.log` lists the writes for a visitor, and `alerts.log` the alerts.
"""

import asyncio
import os
import runpy
import sys
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, undoable
from rescind.agents import RunAgent
from rescind.ledger import install
from rescind.planner import planner_activities
from rescind.reconciliation import Alert
from rescind.recovery import Sweeping
from tests.compat.keywords import new_keywords

QUEUE = "cinema"


def _write(name: str, entry: str) -> None:
    with Path(f"{name}.log").open("a") as log:
        log.write(f"{entry}\n")


@activity.defn
async def hold_chair(name: str) -> None:
    """Hold a chair for a visitor."""
    _write(name, "hold")


@activity.defn
async def free_chair(name: str) -> None:
    _write(name, "free")


@activity.defn
async def print_stub(name: str) -> None:
    _write(name, "print")


@activity.defn
async def void_stub(name: str) -> None:
    _write(name, "void")


HOLD = undoable(
    hold_chair, undo=free_chair, idempotent=True, **new_keywords(creates=True, undo_idempotent=False)
)
undoable(print_stub, undo=void_stub, idempotent=True, **new_keywords(creates=True, undo_idempotent=False))


@workflow.defn(sandboxed=False)
class Admit:
    """Holds a chair, and prints its stub. The key makes the sweeper ask the workflow, and note its answer."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga(key="visit") as saga:
            for step in (hold_chair, print_stub):
                await workflow.execute_activity(step, name, start_to_close_timeout=timedelta(minutes=1))
            await saga.commit(final=True)


class _IncidentChannel:
    """Logs whether each alert opens or closes its incident."""

    name = "file"

    async def send(self, alert: Alert) -> None:
        action = "close" if alert.is_all_clear else "open"
        _write("alerts", f"{action}:{alert.incident_key}")


async def _run_worker(queue: str) -> None:
    plugin = RescindPlugin(
        [HOLD],
        ledger=os.environ["RESCIND_LEDGER_DSN"],
        # The session triggers each sweep.
        sweeping=Sweeping(every=timedelta(days=365), no_progress_after=timedelta(seconds=2)),
        alerts=[_IncidentChannel()],
    )
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    activities = planner_activities([HOLD])
    if "DEPLOYED" in os.environ:
        activities += [print_stub, void_stub]
    async with Worker(client, task_queue=queue, workflows=[Admit, RunAgent], activities=activities):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    runpy.run_path(str(Path(__file__).parent / "anonymous/sitecustomize.py"))
    if "INSTALLED" not in os.environ:
        install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(_run_worker(sys.argv[1]))
