"""An application that uses what release 0.4.0 added. Changing it invalidates the recorded samples."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from decimal import Decimal
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import Priority, VersioningBehavior, WorkerDeploymentVersion
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker, WorkerDeploymentConfig

from rescind import (
    Call,
    Receipt,
    Request,
    RescindPlugin,
    Restoration,
    Result,
    Risk,
    Saga,
    SetFields,
    Tool,
    remember,
    undo_reason,
    undoable,
)
from rescind.evidence import Conflict
from tests.compat.keywords import new_keywords

QUEUE = "workshop"
VERSION = WorkerDeploymentVersion("workshop", "v1")
FOREVER = timedelta(days=36_000)
"""Keeps the recorded approval requests and lock requests from timing out."""

SHELVES: dict[str, str] = {}
"""The external state: `VERB FRAME` for each effect, and `reason FRAME` for the reason that an undo was given."""


class Reprice(Request):
    """Set a frame's price and seal."""

    frame: str
    price: Decimal = Decimal("12.5")


def _read_tag(frame: str) -> dict[str, Any]:
    price, seal = SHELVES.get(f"price {frame}", "10.00 ff").split()
    return {"price": Decimal(price), "seal": bytes.fromhex(seal)}


@activity.defn
async def set_price(call: Call[Reprice]) -> Result:
    request = call.request
    await remember(SetFields.of(_read_tag(request.frame), price=request.price, seal=b"\xfe"))
    SHELVES[f"price {request.frame}"] = f"{request.price:.2f} fe"
    return Result()


@activity.defn
async def restore_price(receipt: Receipt[Reprice, Result]) -> Restoration:
    frame = receipt.call.request.frame
    if f"hold {frame}" in SHELVES:
        raise Conflict("the frame is on hold")
    back = receipt.before_as(SetFields).back(_read_tag(frame))
    SHELVES[f"price {frame}"] = f"{back['price']} {back['seal'].hex()}"
    SHELVES[f"reason {frame}"] = f"{undo_reason().kind}: {undo_reason().message}"
    return Restoration.exact()


@activity.defn
async def insure(frame: str) -> str:
    return SHELVES.setdefault(f"insure {frame}", f"policy for {frame}")


@activity.defn
async def cancel_insurance(frame: str) -> None:
    del SHELVES[f"insure {frame}"]


async def find_insurance(frame: str) -> str | None:
    return SHELVES.get(f"insure {frame}")


@activity.defn
async def varnish(frame: str) -> str:
    SHELVES[f"varnish {frame}"] = "gloss"
    return "done"


@activity.defn
async def strip_varnish(frame: str) -> str:
    del SHELVES[f"varnish {frame}"]
    return "done"


async def read_varnish(frame: str) -> dict[str, str | None]:
    return {"finish": SHELVES.get(f"varnish {frame}")}


@activity.defn
async def engrave(frame: str) -> int:
    if "lost" in frame:
        raise ConnectionError("the response was lost")
    SHELVES[f"engrave {frame}"] = "initials"
    return 2


REPRICE = Tool(
    name="workshop.reprice",
    description="Set a frame's price; the undo restores it.",
    forward=set_price,
    compensate=restore_price,
    is_reversible=True,
    acts_on=("frames/{frame}",),
)
undoable(
    insure,
    undo=cancel_insurance,
    lookup=find_insurance,
    lookup_by_key=False,
    idempotent=True,
    effect_id=lambda _, policy: policy,
    system=lambda _: "the insurer's test account",
)
undoable(
    varnish,
    undo=strip_varnish,
    state=read_varnish,
    failed_if=lambda result: result != "done",
    acts_on=("finishes/{frame}",),
    **new_keywords(idempotent=True),
)
undoable(engrave, undo=None, risk=Risk.HIGH)
ACTIVITIES = {
    function.__name__: function for function in (insure, cancel_insurance, varnish, strip_varnish, engrave)
}


@dataclass
class Job:
    """A step is an activity's name, `reprice`, or `undo STEP`. `ending` is commit, fail, wait or continue."""

    steps: list[str]
    ending: str = "commit"
    frame: str = ""
    reference: str | None = None
    locks: list[str] = field(default_factory=list)
    approved: list[str] = field(default_factory=list)


@workflow.defn(sandboxed=False)
class Framing:
    """The steps act on the job's frame, which is named after the workflow by default."""

    @workflow.run
    async def run(self, job: Job) -> None:
        frame = job.frame or workflow.info().workflow_id
        async with Saga(
            reference=job.reference,
            locks=job.locks,
            lock_timeout=FOREVER,
            approved=job.approved,
            approval_within=FOREVER,
        ) as saga:
            for step in job.steps:
                await _run_step(saga, step, frame)
            if job.ending == "fail":
                raise ApplicationError("the job was withdrawn", non_retryable=True)
            await workflow.wait_condition(lambda: job.ending != "wait")
            await saga.commit()
        if job.ending == "continue":
            workflow.continue_as_new(Job(job.steps, frame=f"{frame}-next"))


async def _run_step(saga: Saga, step: str, frame: str) -> None:
    match step.split():
        case ["reprice", *price]:
            await saga.step(REPRICE, Reprice(frame=frame, price=Decimal(*price or ["12.5"])))
        case ["undo", name]:
            await saga.undo(name)
        case _:
            await workflow.execute_activity(
                ACTIVITIES[step],
                frame,
                start_to_close_timeout=timedelta(seconds=60),
                priority=Priority(priority_key=2, fairness_key="framers"),
            )


@asynccontextmanager
async def run_workshop(
    address: str, dsn: str, *, is_versioned: bool = False, **options: Any
) -> AsyncGenerator[Client]:
    """Run the workshop's worker with these plugin options. A versioned worker has a task queue of its own."""
    plugin = RescindPlugin([REPRICE], ledger=dsn, **{"sweeping": None, **options})
    client = await Client.connect(address, plugins=[plugin])
    deployment = WorkerDeploymentConfig(VERSION, True, VersioningBehavior.PINNED)
    async with Worker(
        client,
        task_queue=f"{QUEUE}-versioned" if is_versioned else QUEUE,
        workflows=[Framing],
        activities=list(ACTIVITIES.values()),
        deployment_config=deployment if is_versioned else None,
    ):
        yield client
