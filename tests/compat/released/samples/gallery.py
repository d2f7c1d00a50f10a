"""An application for 0.3.0 and later with every kind of step. Changing it invalidates the recorded samples."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from pydantic import BaseModel
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.converter import DataConverter
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import (
    Call,
    Receipt,
    Request,
    RescindPlugin,
    Restoration,
    Result,
    Saga,
    Sensitive,
    Tool,
    idempotency_key,
    remember,
    undoable,
    undoable_remote,
)
from rescind.encryption import KeyRing
from rescind.evidence import Conflict
from tests.compat.keywords import new_keywords

QUEUE, LENDER_QUEUE = "gallery", "gallery-lender"

WALLS: dict[str, str] = {}
"""The external state. A painted wall holds its colour; anything else holds the key of the step that put it there."""


class Paint(Request):
    """Paint a wall, which is white at first."""

    wall: str
    colour: Sensitive[str] = "secret blue"


class Coat(BaseModel):
    """A wall's colour before the step."""

    colour: str


@activity.defn
async def paint_wall(call: Call[Paint]) -> Result:
    await remember(Coat(colour=f"white {call.request.wall}"))
    WALLS[call.request.wall] = call.request.colour
    return Result()


@activity.defn
async def repaint_wall(receipt: Receipt[Paint, Result]) -> Restoration:
    request = receipt.call.request
    if WALLS[request.wall] != request.colour or "scaffold" in WALLS:
        raise Conflict("the wall cannot be repainted")
    WALLS[request.wall] = receipt.before_as(Coat).colour
    return Restoration.exact()


@activity.defn
async def hang_picture(wall: str) -> str:
    WALLS[wall] = idempotency_key()
    return wall


@activity.defn
async def remove_picture(wall: str) -> None:
    del WALLS[wall]


async def find_picture(wall: str) -> str | None:
    return wall if WALLS.get(wall) == idempotency_key() else None


@activity.defn(name="LendStatue")
async def lend_statue(wall: str) -> str:
    WALLS[wall] = activity.info().activity_id
    return wall


@activity.defn(name="RecallStatue")
async def recall_statue(wall: str) -> None:
    if WALLS.get(wall) == activity.info().activity_id:
        del WALLS[wall]


@activity.defn(name="FindStatue")
async def find_statue(wall: str) -> str | None:
    return wall if WALLS.get(wall) == activity.info().activity_id else None


PAINT = Tool(
    name="gallery.paint",
    description="Paint a wall; the undo restores its colour.",
    forward=paint_wall,
    compensate=repaint_wall,
    is_reversible=True,
    acts_on=("walls/{wall}",),
    quick=True,
)
undoable(
    hang_picture,
    undo=remove_picture,
    lookup=find_picture,
    idempotent=True,
    **new_keywords(lookup_by_key=True),
)
undoable_remote(
    "LendStatue",
    undo="RecallStatue",
    lookup="FindStatue",
    lookup_by_key=True,
    idempotent=True,
    **new_keywords(undo_idempotent=True),
)


@dataclass
class Show:
    """One saga for each key. A step is `paint`, `hang`, `lend` or `child`; `ending` is commit, fail, wait or bug."""

    steps: list[str]
    ending: str = "commit"
    keys: list[str] = field(default_factory=list)
    locks: list[str] = field(default_factory=list)
    name: str = ""


@workflow.defn(sandboxed=False)
class Exhibit:
    """Each step uses the wall `WORKFLOW_ID[~KEY] STEP`."""

    @workflow.run
    async def run(self, show: Show) -> None:
        for key in show.keys or [None]:
            name = (show.name or workflow.info().workflow_id) + (f"~{key}" if key else "")
            async with Saga(key=key, locks=show.locks) as saga:
                for step in show.steps:
                    await _run_step(saga, step, f"{name} {step}")
                if show.ending == "fail":
                    raise ApplicationError("the show was cancelled", non_retryable=True)
                if show.ending == "bug":
                    raise RuntimeError("a bug that pauses the workflow")
                await workflow.wait_condition(lambda: show.ending == "commit")
                await saga.commit()


async def _run_step(saga: Saga, step: str, wall: str) -> None:
    timeout = timedelta(seconds=60)
    match step:
        case "paint":
            await saga.step(PAINT, Paint(wall=wall))
        case "hang":
            await workflow.execute_activity(hang_picture, wall, start_to_close_timeout=timeout)
        case "lend":
            await workflow.execute_activity(
                "LendStatue", wall, task_queue=LENDER_QUEUE, schedule_to_close_timeout=timeout
            )
        case "child":
            await saga.child(Exhibit.run, Show(["hang"], name=wall))


@asynccontextmanager
async def run_gallery(
    address: str, dsn: str, workflows: Sequence[type] = (), **options: Any
) -> AsyncGenerator[Client]:
    """Run the gallery's worker with these plugin options, and the lender's worker without the plugin."""
    plugin = RescindPlugin([PAINT], ledger=dsn, **{"sweeping": None, **options})
    client = await Client.connect(address, plugins=[plugin])
    codec = KeyRing(options["keys"]) if "keys" in options else None
    lender = await Client.connect(address, data_converter=DataConverter(payload_codec=codec))
    async with (
        Worker(
            client,
            task_queue=QUEUE,
            workflows=[Exhibit, *workflows],
            activities=[hang_picture, remove_picture],
        ),
        Worker(lender, task_queue=LENDER_QUEUE, activities=[lend_statue, recall_statue, find_statue]),
    ):
        yield client
