"""A worker that logs each call with its release: `python depot.py QUEUE`."""

import asyncio
import os
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Call, Receipt, Request, RescindPlugin, Restoration, Result, Risk, Saga, Tool, undoable
from rescind.evidence import Refused
from rescind.ledger import install
from rescind.recovery import Sweeping
from tests.compat.keywords import new_keywords


class Parcel(Request):
    """`name` is also the name of the log file."""

    name: str


class Packed(Result):
    """The parcel was packed."""


def has_flag(name: str, flag: str) -> bool:
    return Path(f"{name}.{flag}").exists()


def log_call(name: str, action: str) -> None:
    with Path(name).open("a") as file:
        file.write(f"{action} {os.environ['RELEASE']}\n")


@activity.defn
async def pack(call: Call[Parcel]) -> Packed:
    if has_flag(call.request.name, "declined"):
        raise Refused("the parcel is too heavy")
    log_call(call.request.name, "pack")
    return Packed()


@activity.defn
async def unpack(receipt: Receipt[Parcel, Packed]) -> Restoration:
    log_call(receipt.call.request.name, "unpack")
    return Restoration.exact()


@activity.defn
async def ship(call: Call[Parcel]) -> Packed:
    log_call(call.request.name, "ship")
    return Packed()


@activity.defn
async def charge(name: str) -> str:
    if has_flag(name, "held"):
        log_call(f"{name}.held", "charge")
        await asyncio.Event().wait()
    log_call(name, "charge")
    return name


@activity.defn
async def refund(name: str) -> None:
    log_call(name, "refund")


undoable(charge, undo=refund, **new_keywords(creates=True, idempotent=True, undo_idempotent=False))
PACK = Tool(
    name="depot.pack", description="Pack a parcel.", forward=pack, compensate=unpack, is_reversible=True
)
SHIP = Tool(name="depot.ship", description="Ship a parcel, irreversibly.", forward=ship, risk=Risk.CRITICAL)

TIMEOUT = timedelta(seconds=30)
QUICK_TIMEOUT = timedelta(seconds=15)


@workflow.defn
class Charge:
    """A child saga."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(charge, name, start_to_close_timeout=TIMEOUT)
            await saga.commit()


@workflow.defn
class Deliver:
    """Runs two steps, then a third that needs an approver, or two if the workflow ID contains `critical`.

    The charge is a quick step or a child saga if the workflow ID contains `quick` or `child`.
    """

    @workflow.run
    async def run(self, options: dict[str, Any]) -> None:
        name = workflow.info().workflow_id
        async with Saga(**options) as saga:
            await saga.step(PACK, Parcel(name=name))
            if "quick" in name:
                await workflow.execute_local_activity(charge, name, start_to_close_timeout=QUICK_TIMEOUT)
            elif "child" in name:
                await saga.child(Charge.run, name)
            else:
                await workflow.execute_activity(charge, name, start_to_close_timeout=TIMEOUT)
            await saga.step(SHIP if "critical" in name else PACK, Parcel(name=name), ask=True)
            if name.startswith("fail"):
                raise ApplicationError("the delivery failed", non_retryable=True)
            await saga.commit()


async def run_worker(queue: str) -> None:
    has_quick_steps = "QUICK_STEPS" in os.environ
    plugin = RescindPlugin(
        [PACK, SHIP],
        ledger=os.environ["RESCIND_LEDGER_DSN"],
        sweeping=Sweeping(every=timedelta(days=365)),  # tests trigger each sweep
        quick_steps=has_quick_steps,
    )
    client = await Client.connect(
        os.environ["TEMPORAL_ADDRESS"], namespace=os.environ["TEMPORAL_NAMESPACE"], plugins=[plugin]
    )
    # Without a cache, each workflow task can go to either release and replays what the other did.
    # Quick steps need one.
    async with Worker(
        client,
        task_queue=queue,
        workflows=[Deliver, Charge],
        activities=[charge, refund],
        max_cached_workflows=100 if has_quick_steps else 0,
    ):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    if "INSTALL" in os.environ:
        install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(run_worker(sys.argv[1]))
