"""The Rescind contestant, with one tool per vendor operation."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta
from typing import Any, Self

from pydantic import BaseModel
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError

with workflow.unsafe.imports_passed_through():
    from benchmarks.undo import vendor
    from benchmarks.undo.contestant import (
        CALL_TIMEOUT_SECONDS,
        IN_FLIGHT_SECONDS,
        INITIAL_RETRY_SECONDS,
        MAX_ATTEMPTS,
    )
    from benchmarks.undo.contestants._temporal import TemporalContestant
    from benchmarks.undo.scoring import ReportedOutcome
    from benchmarks.undo.steps import Step, Values, VendorCapabilities, load_capabilities

from rescind import (
    Absent,
    Applied,
    Call,
    Grade,
    Outcome,
    Receipt,
    Repeat,
    Request,
    RescindPlugin,
    Restoration,
    Result,
    Retries,
    Risk,
    SagaReport,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
)
from rescind import Saga as Block
from rescind.evidence import Conflict, Refused
from rescind.ledger import Ledger, install
from rescind.ledger._report import build_report_from_ledger
from rescind.recovery import Sweeping


class StepRequest(Request):
    """The step to apply."""

    step: Step


class StepResult(Result):
    """The ID of the affected record."""

    number: str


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
            return StepResult(number=vendor.apply_step(call.request.step, call.key))
        except vendor.Refused as refused:
            raise Refused(str(refused)) from refused

    @activity.defn(name=f"undo_{name}", no_thread_cancel_exception=True)
    def undo(receipt: Receipt[StepRequest, StepResult]) -> Restoration:
        before = receipt.before_as(BeforeImage) or BeforeImage(values={})
        try:
            residue = vendor.undo_step(
                receipt.call.request.step, receipt.result.number, receipt.call.key, before.values
            )
        except vendor.ConflictError as changed:
            raise Conflict(str(changed)) from changed
        return Restoration.residue(residue) if residue else Restoration.exact()

    @activity.defn(name=f"find_{name}", no_thread_cancel_exception=True)
    def find(call: Call[StepRequest]) -> Applied[StepResult] | Absent | Unknown:
        before = remembered(BeforeImage) or BeforeImage(values={})
        try:
            record_id = vendor.look_up_step(call.request.step, call.key, before.values)
        except vendor.OutcomeUnknownError as why:
            return Unknown(why=str(why))
        return Applied(result=StepResult(number=record_id)) if record_id else Absent()

    can_repeat = Repeat.LOOKED_UP if offer.has_lookup else Repeat.NEVER
    options: dict[str, Any] = {
        "name": collection.replace("/", "."),
        "description": f"{offer.offers} {collection}",
        "lookup": find if offer.has_lookup else None,
        "repeat": Repeat.DEDUPLICATED if offer.keys else can_repeat,
        "timeout": timedelta(seconds=CALL_TIMEOUT_SECONDS),
        "late_for": timedelta(seconds=IN_FLIGHT_SECONDS),
        "retries": Retries(
            maximum_attempts=MAX_ATTEMPTS, initial_interval=timedelta(seconds=INITIAL_RETRY_SECONDS)
        ),
    }
    if offer.back == "never":
        return Tool(forward=do, risk=Risk.HIGH, **options)
    return Tool(forward=do, compensate=undo, is_reversible=True, **options)


TOOLS = {where: build_tool(where, offer) for where, offer in load_capabilities().items()}


@workflow.defn
class DoTask:
    """Applies all steps in a saga."""

    @workflow.run
    async def run(self, steps: list[Step]) -> None:
        """Run the steps sequentially."""
        async with Block(approved=[tool.name for tool in TOOLS.values()]) as saga:
            for step in steps:
                await saga.step(TOOLS[step.where], StepRequest(step=step))
            await saga.commit()


class Saga(TemporalContestant):
    """Rescind."""

    title = "Rescind"
    page = "../tutorial.md"
    workflow = DoTask

    async def __aenter__(self) -> Self:
        """Install the ledger, and connect."""
        install(self.servers.postgres)
        self.ledger = await Ledger(self.servers.postgres).__aenter__()
        return await super().__aenter__()

    async def __aexit__(self, *error: object) -> None:
        """Close the ledger connection."""
        await self.ledger.__aexit__(None, None, None)

    async def connect_client(self) -> Client:
        """Connect with the plugin, using a short sweep interval to speed up the benchmark."""
        sweeping = Sweeping(every=timedelta(seconds=3))
        plugin = RescindPlugin(TOOLS.values(), ledger=self.servers.postgres, sweeping=sweeping)
        return await Client.connect(self.servers.temporal, plugins=[plugin])

    async def ended(self, name: str) -> ReportedOutcome:
        """Poll the ledger for the saga's report. The sweeper finishes the saga of a terminated workflow."""
        with suppress(WorkflowFailureError):
            await self.get_handle(name).result()
        while True:
            for saga in await self.ledger.sagas_of(name):
                view = await self.ledger.show(saga.id)
                if view and (report := build_report_from_ledger(view)).outcome is not Outcome.RUNNING:
                    return convert_report(report)
            await asyncio.sleep(0.2)


def convert_report(report: SagaReport) -> ReportedOutcome:
    """Convert a saga report to the benchmark's format."""
    inexact_grades = (Grade.RESIDUE, Grade.EQUIVALENT)
    steps = [*enumerate(report.steps)]
    return ReportedOutcome(
        is_done=report.outcome is Outcome.COMPLETED,
        residue_steps=frozenset(
            n for n, step in steps if step.restoration and step.restoration.grade in inexact_grades
        ),
        escalated_steps=frozenset(n for n, step in steps if step in report.left),
        message="; ".join(f"{step.step} {step.state}: {step.error}" for step in report.left),
    )
