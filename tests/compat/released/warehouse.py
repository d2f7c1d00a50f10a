"""A worker that runs on 0.2.0 and later: `python warehouse.py QUEUE`. See `workers.py` for its environment."""

import asyncio
import os
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

from pydantic import field_validator
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import Call, Receipt, Request, RescindPlugin, Restoration, Result, Risk, Saga, StepFailed, Tool
from rescind.evidence import Conflict, Refused
from rescind.ledger import install
from rescind.plans import ExecutePlan


class Item(Request):
    """An item, stored as a file in the working directory. The defaults probe which fields a step summary shows."""

    name: str
    count: int = 1
    longest_shown: str = "é" * 40
    too_long: str = "x" * 41
    weight: float = 1.5


class Stored(Result):
    """The item's file exists."""


@activity.defn(no_thread_cancel_exception=True)
def store(call: Call[Item]) -> Stored:
    if call.request.name == "invalid":
        raise Refused(
            "the item is invalid:\n" + "no room. " * 200
        )  # A replan truncates this, then hashes it.
    with Path(call.request.name).open("x") as file:  # Fails if the step runs twice.
        file.write(call.key)
    return Stored()


@activity.defn(no_thread_cancel_exception=True)
def remove(receipt: Receipt[Item, Stored]) -> Restoration:
    path = Path(receipt.call.request.name)
    if path.with_suffix(".lock").exists():
        raise Conflict("the item is locked")
    assert path.read_text() == receipt.call.key
    path.unlink()
    path.with_suffix(".removed").write_text(receipt.call.undo_key)
    return Restoration.exact()


@activity.defn(no_thread_cancel_exception=True)
def ship(call: Call[Item]) -> Stored:
    return store(call)


class Audit(Request):
    """A request whose validation message differs between workers, as if a release had reworded it."""

    changed: bool

    @field_validator("changed")
    @classmethod
    def _reject_change(cls, changed: bool) -> bool:
        if changed:
            raise ValueError(f"[1] is no list[str] in {sys.modules['rescind'].__file__}")
        return changed


@activity.defn
async def audit(_call: Call[Audit]) -> Stored:
    return Stored(changed=False)


@activity.defn(name="rescind.ask_model")
async def propose_replacement(request: dict[str, Any]) -> dict[str, Any]:
    name = request["ask"]["goal"]
    return {"plan": {"steps": [{"id": "other", "tool": STORE.name, "arguments": {"name": name}}]}}


STORE = Tool(
    name="warehouse.store",
    description="Store an item; the undo removes it.",
    forward=store,
    compensate=remove,
    is_reversible=True,
    risk=Risk.CRITICAL,  # An undo after completion then needs approval.
)
AUDIT = Tool(name="warehouse.audit", description="Audit a change.", forward=audit, read_only=True)
SHIP = Tool(
    name="warehouse.ship", description="Ship an item, irreversibly.", forward=ship, risk=Risk.CRITICAL
)


@workflow.defn
class HandleItems:
    """Store the items in order. The item named `shipped` is shipped instead, which needs two approvers."""

    @workflow.run
    async def run(self, names: list[str]) -> None:
        # The approval request in the ledger dump must not expire.
        async with Saga(approval_within=timedelta(days=36500)) as saga:
            for name in names:
                await saga.step(SHIP if name == "shipped" else STORE, Item(name=name))
            await saga.commit()


@workflow.defn
class QuoteFailure:
    """Request approval for a step whose request quotes the error of the previous step."""

    @workflow.run
    async def run(self) -> None:
        async with Saga() as saga:
            try:
                await saga.step(STORE, Item(name="invalid"))
            except StepFailed as error:
                await saga.step(STORE, Item(name="apology", too_long=str(error)), ask=True)
            await saga.commit()


async def run_worker(queue: str) -> None:
    plugin = RescindPlugin([STORE, SHIP, AUDIT], ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None)
    client = await Client.connect(
        os.environ["TEMPORAL_ADDRESS"],
        namespace=os.environ["TEMPORAL_NAMESPACE"],
        plugins=[plugin],
        identity="worker",
    )
    async with Worker(
        client,
        task_queue=queue,
        workflows=[HandleItems, QuoteFailure, ExecutePlan],
        activities=[propose_replacement],
    ):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(run_worker(sys.argv[1]))
