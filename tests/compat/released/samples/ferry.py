"""An application that uses what release 0.6.0 added. Changing it invalidates the recorded samples.

`python ferry.py QUEUE` runs its worker. The external state is in the working directory: `NAME.log` lists the writes
for a passenger, and `NAME.WRITE` names a fault for the next such write. The provider has no idempotency keys.
"""

import asyncio
import os
import runpy
import sys
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import NON_RETRYABLE, Applied, RescindPlugin, Risk, Saga, undoable, undoable_remote
from rescind.ledger import install
from tests.compat.keywords import new_keywords

QUEUE = "ferry"
FOREVER = timedelta(days=36_000)
"""Keeps the recorded waits from timing out."""


def read_log(name: str, folder: Path = Path()) -> list[str]:
    log = folder / f"{name}.log"
    return log.read_text().split() if log.exists() else []


def _write(name: str, entry: str) -> str:
    """Log a write. The faults `declined`, `down` and `wrapped` prevent it, and the others follow it."""
    flag = Path(f"{name}.{entry}")
    fault = flag.read_text() if flag.exists() else None
    flag.unlink(missing_ok=True)
    if fault not in ("declined", "down", "wrapped"):
        with Path(f"{name}.log").open("a") as log:
            log.write(f"{entry} pending\n" if fault == "pending" else f"{entry}\n")
    match fault:
        case "declined":
            raise ApplicationError("the request was declined", non_retryable=True)
        case "down" | "lost":
            raise TimeoutError
        case "wrapped" | "wrapped-lost":
            raise ApplicationError("the request failed", non_retryable=True) from TimeoutError()
        case "pending":
            activity.raise_complete_async()
    return f"{entry}-{name}"


def _find(name: str, entry: str, reversal: str) -> str | None:
    log = read_log(name)
    return f"{entry}-{name}" if log.count(entry) > log.count(reversal) else None


@activity.defn
async def book_cabin(name: str) -> str:
    return _write(name, "book")


async def find_cabin(name: str) -> str | None:
    return _find(name, "book", "cancel")


@activity.defn
async def cancel_cabin(name: str) -> None:
    """Make two writes, of which the lookup sees only the first."""
    _write(name, "cancel")
    _write(name, "refund")


@activity.defn
async def hold_lane(name: str) -> dict[str, str]:
    return {"id": _write(name, "hold")}


@activity.defn
async def free_lane(name: str, lane: dict[str, str]) -> None:
    _write(name, "free")


@activity.defn
async def pay_fare(name: str) -> str:
    return _write(name, "pay")


@activity.defn
async def find_fare(name: str) -> Applied[str] | None:
    payment = _find(name, "pay", "repay")
    return Applied(result=payment, partial="pending" in read_log(name)) if payment else None


@activity.defn
async def repay_fare(name: str) -> None:
    _write(name, "repay")


@activity.defn
async def pay_toll(name: str) -> str:
    """Serve as `pay_fare` without `NON_RETRYABLE`."""
    return _write(name, "pay")


@activity.defn
async def board_ferry(name: str) -> str:
    return _write(name, "board")


@activity.defn
async def sound_horn(name: str) -> None:
    """Serve as a call without a declaration."""


_KEYLESS: dict[str, Any] = {"idempotent": False, "rejected": NON_RETRYABLE}
undoable(book_cabin, undo=cancel_cabin, lookup=find_cabin, lookup_by_key=True, **_KEYLESS)
undoable(
    hold_lane,
    undo=free_lane,
    idempotent=True,
    undo_timeout=timedelta(seconds=15),
    **new_keywords(creates=True, undo_idempotent=False),
)
undoable(board_ferry, undo=None, risk=Risk.HIGH, **_KEYLESS)
undoable_remote(
    pay_fare,
    undo=repay_fare,
    lookup=find_fare,
    lookup_by_key=True,
    **_KEYLESS,
    **new_keywords(undo_idempotent=False),
)
undoable_remote(
    pay_toll,
    undo=repay_fare,
    lookup=find_fare,
    lookup_by_key=True,
    idempotent=False,
    **new_keywords(undo_idempotent=False),
)
_CALLS = {"book": book_cabin, "hold": hold_lane, "board": board_ferry, "horn": sound_horn}
_REMOTE_CALLS = {"fare": pay_fare, "toll": pay_toll}


@dataclass
class Passage:
    """An action is a key of `_CALLS` or `_REMOTE_CALLS`, or quick, commit, final, wait or fail."""

    actions: str
    name: str = ""
    key: str | None = None
    locks: list[str] = field(default_factory=list)


@workflow.defn(sandboxed=False)
class Cross:
    """The activities act on the passage's name, which is the workflow's ID by default."""

    def __init__(self) -> None:
        self._may_continue = False

    @workflow.run
    async def run(self, passage: Passage) -> None:
        async with Saga(
            key=passage.key,
            pivot=board_ferry if "board" in passage.actions else None,
            approved=[board_ferry],
            approval_within=FOREVER,
            locks=passage.locks,
            lock_timeout=FOREVER,
        ) as saga:
            for action in passage.actions.split():
                await self._act(saga, action, passage.name or workflow.info().workflow_id)

    @workflow.signal
    def proceed(self) -> None:
        self._may_continue = True

    async def _act(self, saga: Saga, action: str, name: str) -> None:
        timeout = timedelta(seconds=15)
        match action:
            case "commit" | "final":
                await (saga.commit(final=True) if action == "final" else saga.commit())
            case "wait":
                workflow.upsert_memo({"is_waiting": True})
                await workflow.wait_condition(lambda: self._may_continue)
            case "fail":
                raise ApplicationError("the passage was withdrawn", non_retryable=True)
            case "quick":
                await workflow.execute_local_activity(hold_lane, name, start_to_close_timeout=timeout)
            case "fare" | "toll":
                await workflow.execute_activity(
                    _REMOTE_CALLS[action], name, schedule_to_close_timeout=timeout
                )
            case _:
                await workflow.execute_activity(_CALLS[action], name, start_to_close_timeout=4 * timeout)


class _FileChannel:
    """Writes the workflow ID of each alert to `alerts.log`."""

    name = "file"

    async def send(self, alert: Any) -> None:
        _write("alerts", alert.reference)


async def _run_worker(queue: str) -> None:
    plugin = RescindPlugin(
        ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None, quick_steps=True, alerts=[_FileChannel()]
    )
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    activities = [*_CALLS.values(), *_REMOTE_CALLS.values(), cancel_cabin, free_lane, find_fare, repay_fare]
    async with Worker(client, task_queue=queue, workflows=[Cross], activities=activities):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    runpy.run_path(str(Path(__file__).parent / "anonymous/sitecustomize.py"))
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(_run_worker(sys.argv[1]))
