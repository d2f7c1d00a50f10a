"""An application that uses what release 0.11.0 added. Changing it invalidates the recorded samples.

`python bakery.py QUEUE` runs its worker. In the working directory, `NAME.log` lists the writes for an order, and
`alerts.log` the alerts.
"""

import asyncio
import os
import runpy
import sys
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin, Risk, Saga, undoable
from rescind.ledger import install
from rescind.reconciliation import Alert
from tests.compat.keywords import new_keywords

QUEUE = "bakery"


def _write(name: str, entry: str) -> None:
    with Path(f"{name}.log").open("a") as log:
        log.write(f"{entry}\n")


def _read(name: str) -> list[str]:
    log = Path(f"{name}.log")
    return log.read_text().split() if log.exists() else []


@activity.defn
async def send_van(name: str) -> str:
    """Never succeed, so that an operator completes the activity."""
    raise ApplicationError("the dispatcher is down", type="Down", next_retry_delay=timedelta(hours=1))


@activity.defn
async def recall_van(name: str, van: str) -> None:
    _write(name, f"recall:{van}")


@activity.defn
async def put_label(name: str) -> str:
    """Create or replace a label. The first attempt for the order `absent` is refused."""
    if name == "absent" and activity.info().attempt == 1:
        _write(name, "refuse")
        raise ApplicationError("the printer is busy", type="Down")
    _write(name, "put")
    return name


@activity.defn
async def remove_label(name: str) -> None:
    _write(name, "remove")


async def find_label(name: str) -> str | None:
    """Fail just before the call that writes. So only the order `absent` is known to have had no label."""
    writes = _read(name)
    if writes == (["refuse"] if name == "absent" else []):
        raise ConnectionError
    return name if writes[-1:] == ["put"] else None


@activity.defn
async def light_oven(name: str) -> None:
    _write(name, "light")


undoable(
    send_van,
    undo=recall_van,
    idempotent=False,
    refused=["Down"],
    **new_keywords(creates=True, undo_idempotent=False),
)
undoable(
    put_label,
    undo=remove_label,
    lookup=find_label,
    idempotent=True,
    refused=["Down"],
    effect_id=lambda arguments, _: arguments.name,
    max_provider_delay=timedelta(0),
    **new_keywords(lookup_by_key=False),
)
undoable(light_oven, undo=None, idempotent=True, risk=Risk.HIGH)


@workflow.defn(sandboxed=False)
class Bake:
    """Calls one activity for an order, and then waits for the decision to commit or to roll back."""

    def __init__(self) -> None:
        self._has_called = False
        self._keeps: bool | None = None

    @workflow.run
    async def run(self, call: tuple[str, str]) -> None:
        step, name = call
        async with Saga(approved=["light_oven"]) as saga:
            # A call waits for a failing lookup only for a part of its whole time.
            limit = timedelta(minutes=1) if step == "put_label" else timedelta(days=1)
            await workflow.execute_activity(step, name, schedule_to_close_timeout=limit)
            self._has_called = True
            await workflow.wait_condition(lambda: self._keeps is not None)
            if not self._keeps:
                raise ApplicationError("the order was withdrawn")
            await saga.commit(final=True)

    @workflow.signal
    def decide(self, keeps: bool) -> None:
        self._keeps = keeps

    @workflow.query
    def has_called(self) -> bool:
        return self._has_called


class _FileChannel:
    """Writes the workflow ID of each alert to `alerts.log`."""

    name = "file"

    async def send(self, alert: Alert) -> None:
        _write("alerts", alert.reference)


async def _run_worker(queue: str) -> None:
    plugin = RescindPlugin(ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None, alerts=[_FileChannel()])
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    activities = [send_van, recall_van, put_label, remove_label, light_oven]
    async with Worker(client, task_queue=queue, workflows=[Bake], activities=activities):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    runpy.run_path(str(Path(__file__).parent / "anonymous/sitecustomize.py"))
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(_run_worker(sys.argv[1]))
