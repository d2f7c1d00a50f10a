"""An application that uses what release 0.7.0 added. Changing it invalidates the recorded samples.

`python auction.py QUEUE` runs its worker. The external state is in the working directory: `LOT.log` lists the writes
for a lot, and `LOT.WRITE` names a fault for the next such write. The provider makes one write per idempotency key.
"""

import asyncio
import os
import runpy
import sys
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Applied, RescindPlugin, Risk, Saga, idempotency_key, undoable, undoable_remote
from rescind.ledger import install
from tests.compat.keywords import new_keywords

QUEUE = "auction"
FOREVER = timedelta(days=36_000)
"""Keeps the recorded waits from timing out."""


def _append(name: str, entry: str) -> None:
    with Path(f"{name}.log").open("a") as log:
        log.write(f"{entry}\n")


def _write(lot: str, entry: str) -> str:
    """Log a write, and return its record. `declined` prevents it, and `pending` lasts until its file is removed."""
    flag, record = Path(f"{lot}.{entry}"), Path(idempotency_key())
    if flag.exists() and flag.read_text() == "declined":
        flag.unlink()
        raise ApplicationError("the request was declined", type="Declined")
    if not record.exists():
        record.write_text(flag.name)
        _append(lot, entry)
    if flag.exists():
        raise ApplicationError("the request is pending", non_retryable=True)
    return record.name


def _reverse(lot: str, entry: str, record: str) -> None:
    _write(lot, entry)
    Path(record).unlink(missing_ok=True)


def _find() -> Applied[str] | None:
    record = Path(idempotency_key())
    return Applied(result=record.name, partial=Path(record.read_text()).exists()) if record.exists() else None


async def find_lot_record() -> Applied[str] | None:
    return _find()


@activity.defn
async def reserve_lot(lot: str) -> str:
    return _write(lot, "reserve")


@activity.defn
async def release_lot(lot: str, record: str) -> None:
    _reverse(lot, "release", record)


@activity.defn
async def collect_bid(lot: str) -> str:
    return _write(lot, "collect")


@activity.defn
async def return_bid(lot: str, record: str) -> None:
    _reverse(lot, "return", record)


@activity.defn
async def pay_consignor(lot: str) -> str:
    return _write(lot, "pay")


@activity.defn
async def export_lot(lot: str) -> str:
    return _write(lot, "export")


@activity.defn
async def insure_lot(lot: str) -> dict[str, str]:
    return {"error": f"{lot} cannot be insured"}


@activity.defn
async def uninsure_lot(lot: str) -> None:
    _append(lot, "uninsure")


_KEYED: dict[str, Any] = {"idempotent": True, "rejected": ["Declined"]}
_WITH_LOOKUP = _KEYED | {"lookup": find_lot_record, "max_provider_delay": timedelta(0)}
_WITH_LOOKUP |= new_keywords(lookup_by_key=True)
undoable(reserve_lot, undo=release_lot, **_KEYED, **new_keywords(creates=True, undo_idempotent=True))
undoable(collect_bid, undo=return_bid, **_WITH_LOOKUP)
undoable(pay_consignor, undo=None, risk=Risk.HIGH, **_WITH_LOOKUP)
undoable(export_lot, undo=None, risk=Risk.CRITICAL, **_KEYED)
undoable_remote(
    insure_lot,
    undo=uninsure_lot,
    idempotent=False,
    failed_if=lambda result: "error" in result,
    **new_keywords(creates=True, undo_idempotent=False),
)
_CALLS = {
    "reserve": reserve_lot,
    "collect": collect_bid,
    "pay": pay_consignor,
    "export": export_lot,
    "insure": insure_lot,
}


@dataclass
class Lot:
    """An action is a key of `_CALLS`, or commit, final, rollback, wait or fail. A comma starts another saga."""

    actions: str
    key: str | None = None


@workflow.defn(sandboxed=False)
class SellLot:
    """The activities act on the workflow's ID. Collecting the bid is the pivot, and an export needs two approvers."""

    def __init__(self) -> None:
        self._may_continue = False

    @workflow.run
    async def run(self, lot: Lot) -> None:
        for actions in lot.actions.split(","):
            async with Saga(
                key=lot.key,
                pivot=collect_bid if "collect" in actions else None,
                approved=[pay_consignor],
                approval_within=FOREVER,
            ) as saga:
                for action in actions.split():
                    await self._act(saga, action)

    @workflow.signal
    def proceed(self) -> None:
        self._may_continue = True

    async def _act(self, saga: Saga, action: str) -> None:
        match action:
            case "commit" | "final":
                await (saga.commit(final=True) if action == "final" else saga.commit())
            case "rollback":
                await saga.rollback("the lot was withdrawn")
            case "wait":
                workflow.upsert_memo({"is_waiting": True})
                await workflow.wait_condition(lambda: self._may_continue)
            case "fail":
                raise ApplicationError("the lot was withdrawn", non_retryable=True)
            case _:
                await workflow.execute_activity(
                    _CALLS[action], workflow.info().workflow_id, start_to_close_timeout=timedelta(seconds=30)
                )


class _FileChannel:
    """Writes the workflow ID of each alert to `alerts.log`."""

    name = "file"

    async def send(self, alert: Any) -> None:
        _append("alerts", alert.reference.partition("~")[0])


async def _run_worker(queue: str) -> None:
    plugin = RescindPlugin(ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None, alerts=[_FileChannel()])
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    activities = [*_CALLS.values(), release_lot, return_bid, uninsure_lot]
    async with Worker(client, task_queue=queue, workflows=[SellLot], activities=activities):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    runpy.run_path(str(Path(__file__).parent / "anonymous/sitecustomize.py"))
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(_run_worker(sys.argv[1]))
