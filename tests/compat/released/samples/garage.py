"""An application that uses what release 0.10.0 added. Changing it invalidates the recorded samples.

`python garage.py QUEUE` runs its worker. In the working directory, `CAR.log` lists the writes for a car, and
`alerts.log` the alerts. The lookups see a write only while the file `CAR.visible` exists.
"""

import asyncio
import os
import runpy
import sys
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, undoable
from rescind.ledger import install
from rescind.planner import planner_activities
from rescind.plans import ExecutePlan
from rescind.reconciliation import Alert
from tests.compat.keywords import new_keywords

QUEUE = "garage"
_BAY, _PAYMENT = "bay_7Kq2xW9d", "pi_3Nq8xK2eZv"


def _write(name: str, entry: str) -> None:
    with Path(f"{name}.log").open("a") as log:
        log.write(f"{entry}\n")


def _has_writes(car: str) -> bool:
    return Path(f"{car}.log").exists()


def _get_flag(car: str) -> Path:
    return Path(f"{car}.visible")


@activity.defn
async def rent_bay(car: str) -> str:
    _write(car, "rent")
    return _BAY


@activity.defn
async def vacate_bay(car: str) -> None:
    _write(car, "vacate")


async def find_bay(car: str) -> str | None:
    return _BAY if _get_flag(car).exists() else None


@activity.defn
async def pay_fee(car: str) -> str:
    """Lose the first response, and answer each later request with the same payment, even after its refund."""
    if not _has_writes(car):
        _write(car, "pay")
        _get_flag(car).touch()
        raise TimeoutError
    return _PAYMENT


@activity.defn
async def refund_fee(car: str) -> None:
    _write(car, "refund")
    _get_flag(car).unlink(missing_ok=True)


async def find_fee(car: str) -> str | None:
    return _PAYMENT if _get_flag(car).exists() else None


@activity.defn
async def move_gate(position: str) -> None:
    """Move the gate to a position."""
    if position == "sideways":
        raise ApplicationError("the gate cannot move that way", type="Declined")
    _write("gate", position)


@activity.defn
async def reset_gate() -> None:
    _write("gate", "reset")


# Only a step without `max_provider_delay` postpones its last look.
undoable(
    rent_bay,
    undo=vacate_bay,
    lookup=find_bay,
    lookup_by_key=True,
    idempotent=True,
    acts_on=("bays/{car}",),
    lock=True,
    verify_within=timedelta(seconds=1),
)
undoable(
    pay_fee,
    undo=refund_fee,
    lookup=find_fee,
    idempotent=False,
    max_provider_delay=timedelta(0),
    **new_keywords(lookup_by_key=False, creates=True),
)
MOVE = undoable(
    move_gate,
    undo=reset_gate,
    idempotent=True,
    rejected=["Declined"],
    **new_keywords(detect_conflicts=False, undo_idempotent=True),
)


@workflow.defn(sandboxed=False)
class Park:
    """Calls one activity for a car, and rolls back. After a retry, a lookup's ID would count as the call's own."""

    @workflow.run
    async def run(self, call: tuple[str, str]) -> None:
        name, car = call
        async with Saga():
            await workflow.execute_activity(
                name,
                car,
                start_to_close_timeout=timedelta(minutes=1),
                retry_policy=RetryPolicy(maximum_attempts=1),
            )
            raise ApplicationError("the car has left")


class _FileChannel:
    """Writes the workflow ID of each alert to `alerts.log`."""

    name = "file"

    async def send(self, alert: Alert) -> None:
        _write("alerts", alert.reference)


async def _run_worker(queue: str) -> None:
    ledger = os.environ["RESCIND_LEDGER_DSN"]
    plugin = RescindPlugin([MOVE], ledger=ledger, sweeping=None, alerts=[_FileChannel()])
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    activities = [rent_bay, vacate_bay, pay_fee, refund_fee, *planner_activities([MOVE])]
    async with Worker(client, task_queue=queue, workflows=[Park, ExecutePlan], activities=activities):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    runpy.run_path(str(Path(__file__).parent / "anonymous/sitecustomize.py"))
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(_run_worker(sys.argv[1]))
