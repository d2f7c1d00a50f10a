"""Rescind with one `Tool` per vendor operation."""

from datetime import timedelta
from typing import Any

from pydantic import BaseModel
from temporalio import activity, workflow

import rescind
from benchmarks.undo import vendor
from benchmarks.undo.contestant import (
    CALL_TIMEOUT_SECONDS,
    IN_FLIGHT_SECONDS,
    INITIAL_RETRY_SECONDS,
    MAX_ATTEMPTS,
)
from benchmarks.undo.contestants._rescind import RescindContestant
from benchmarks.undo.steps import Job, Step, Values, VendorCapabilities, load_capabilities
from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Repeat,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
)
from rescind.evidence import Conflict, Refused

TIMEOUT = timedelta(seconds=CALL_TIMEOUT_SECONDS)
RETRIES = Retries(maximum_attempts=MAX_ATTEMPTS, initial_interval=timedelta(seconds=INITIAL_RETRY_SECONDS))


class StepRequest(Request):
    """The step to apply."""

    step: Step


class StepResult(Result):
    """The ID of the affected record."""

    record_id: str


class BeforeImage(BaseModel):
    """The values before the step."""

    values: Values


def build_tool(collection: str, offer: VendorCapabilities) -> Tool[StepRequest, StepResult]:
    """Build the tool for one collection of a vendor."""
    name = collection.replace("/", "_")

    @activity.defn(name=f"{offer.offers}_{name}", no_thread_cancel_exception=True)
    def do(call: Call[StepRequest]) -> StepResult:
        remember_blocking(BeforeImage(values=vendor.read_before_image(call.request.step)))
        try:
            return StepResult(record_id=vendor.apply_step(call.request.step, call.key))
        except vendor.Refused as refused:
            raise Refused(str(refused)) from refused

    @activity.defn(name=f"undo_{name}", no_thread_cancel_exception=True)
    def undo(receipt: Receipt[StepRequest, StepResult]) -> Restoration:
        before = receipt.before_as(BeforeImage) or BeforeImage(values={})
        try:
            residue = vendor.undo_step(
                receipt.call.request.step, receipt.result.record_id, receipt.call.key, before.values
            )
        except vendor.ConflictError as changed:
            raise Conflict(str(changed)) from changed
        return Restoration.residue(residue) if residue else Restoration.exact()

    @activity.defn(name=f"find_{name}", no_thread_cancel_exception=True)
    def find(call: Call[StepRequest]) -> Applied[StepResult] | Absent | Unknown:
        if (before := remembered(BeforeImage)) is None:
            return Absent()  # `do` stores the before-image before it calls the vendor
        try:
            record_id = vendor.look_up_step(call.request.step, call.key, before.values)
        except vendor.OutcomeUnknownError as why:
            return Unknown(why=str(why))
        return Applied(result=StepResult(record_id=record_id)) if record_id else Absent()

    can_repeat = Repeat.LOOKED_UP if offer.has_lookup else Repeat.NEVER
    options: dict[str, Any] = {
        "name": collection.replace("/", "."),
        "description": f"{offer.offers} {collection}",
        "lookup": find if offer.has_lookup else None,
        "repeat": Repeat.DEDUPLICATED if offer.keys else can_repeat,
        "max_provider_delay": timedelta(seconds=IN_FLIGHT_SECONDS),
        "timeout": TIMEOUT,
        "retries": RETRIES,
    }
    if offer.back == "never":
        return Tool(forward=do, risk=Risk.HIGH, **options)
    return Tool(
        forward=do, compensate=undo, is_reversible=True, undo_timeout=TIMEOUT, undo_retries=RETRIES, **options
    )


TOOLS = {where: build_tool(where, offer) for where, offer in load_capabilities().items()}


@workflow.defn
class RunJob:
    """The saga."""

    @workflow.run
    async def run(self, job: Job) -> None:
        """Apply all steps or none."""
        async with rescind.Saga(
            locks=[job.resource], approved=[tool.name for tool in TOOLS.values()]
        ) as saga:
            for step in job.steps:
                await saga.step(TOOLS[step.where], StepRequest(step=step))
            await saga.commit()


class Saga(RescindContestant):
    """Rescind with `Tool`."""

    title = "Rescind `Tool`"
    workflows = (RunJob,)
    tools = tuple(TOOLS.values())
