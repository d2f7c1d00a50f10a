"""An application that uses what release 0.12.0 added. Changing it invalidates the recorded samples.

`python laundry.py QUEUE` runs its worker. In the working directory, `NAME.log` lists the writes for an order, and
`alerts.log` the alerts. The lookup sees a locker only while the file `NAME.visible` exists.
"""

import asyncio
import os
import runpy
import sys
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, undoable
from rescind.ledger import install
from rescind.reconciliation import Alert

QUEUE = "laundry"
_LOCKER = "lkr_7Kq2xW9d"


def _write(name: str, entry: str) -> None:
    with Path(f"{name}.log").open("a") as log:
        log.write(f"{entry}\n")


def _read(name: str) -> list[str]:
    log = Path(f"{name}.log")
    return log.read_text().split() if log.exists() else []


def _is_visible(name: str) -> bool:
    return Path(f"{name}.visible").exists()


@activity.defn
async def set_program(name: str, program: str = "hot") -> None:
    _write(name, program)


async def get_program(name: str) -> str:
    return ["cold", *_read(name)][-1]


@activity.defn
async def hire_locker(name: str) -> str:
    _write(name, "rent")
    return _LOCKER


@activity.defn
async def vacate_locker(name: str) -> None:
    _write(name, "vacate")


async def find_locker(name: str) -> str | None:
    return _LOCKER if _is_visible(name) else None


@activity.defn
async def take_coins(name: str) -> None:
    _write(name, "take")


@activity.defn
async def return_coins(name: str) -> None:
    """Lose the first request."""
    is_first = _read(name) == ["take"]
    _write(name, "lose" if is_first else "return")
    if is_first:
        raise TimeoutError


@activity.defn
async def print_laundry_slip(name: str) -> None:
    """Write without a declaration."""
    _write(name, "print")


undoable(
    set_program,
    undo=set_program,
    state=get_program,
    restores="program",
    acts_on=("machines/{name}",),
    idempotent=True,
    undo_idempotent=True,
    max_provider_delay=timedelta(0),
)
# Only a step without `max_provider_delay` leaves its last look to `rescind.LastLook`.
undoable(
    hire_locker,
    undo=vacate_locker,
    lookup=find_locker,
    lookup_by_key=True,
    idempotent=True,
    verify_within=timedelta(seconds=1),
)
undoable(
    take_coins,
    undo=return_coins,
    creates=True,
    idempotent=False,
    undo_idempotent=False,
    max_provider_delay=timedelta(0),
)


@workflow.defn(sandboxed=False)
class Wash:
    """Calls activities for an order, and rolls back once it is withdrawn. A savepoint undoes a locker before that."""

    def __init__(self) -> None:
        self._has_called = False
        self._is_withdrawn = False

    @workflow.run
    async def run(self, order: tuple[str, list[str]]) -> None:
        name, calls = order
        async with Saga() as saga:
            for call in calls:
                with suppress(ApplicationError):
                    async with saga.savepoint():
                        await workflow.execute_activity(
                            call, name, start_to_close_timeout=timedelta(seconds=20)
                        )
                        if call == "hire_locker":
                            raise ApplicationError("the locker is too small")
            self._has_called = True
            await workflow.wait_condition(lambda: self._is_withdrawn)
            raise ApplicationError("the order was withdrawn")

    @workflow.signal
    def withdraw(self) -> None:
        self._is_withdrawn = True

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
    activities = [set_program, hire_locker, vacate_locker, take_coins, return_coins, print_laundry_slip]
    async with Worker(client, task_queue=queue, workflows=[Wash], activities=activities):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    runpy.run_path(str(Path(__file__).parent / "anonymous/sitecustomize.py"))
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(_run_worker(sys.argv[1]))
