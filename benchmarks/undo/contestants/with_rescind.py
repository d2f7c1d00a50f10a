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
    from benchmarks.undo.contestant import LATE, LIMIT, SOON, TRIES
    from benchmarks.undo.contestants._temporal import OnTemporal
    from benchmarks.undo.scoring import Said
    from benchmarks.undo.steps import Offer, Step, Values, offers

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
from rescind.ledger._report import report_of
from rescind.recovery import Sweeping


class Do(Request):
    """The step to apply."""

    step: Step


class Done(Result):
    """The ID of the affected record."""

    number: str


class Before(BaseModel):
    """The values before the step."""

    values: Values


def tool(collection: str, offer: Offer) -> Tool[Do, Done]:
    """Build the tool for one collection of a vendor."""
    name = collection.replace("/", "_")

    @activity.defn(name=f"{offer.offers}_{name}", no_thread_cancel_exception=True)
    def do(call: Call[Do]) -> Done:
        remember_blocking(Before(values=vendor.look(call.request.step)))
        try:
            return Done(number=vendor.do(call.request.step, call.key))
        except vendor.Refused as refused:
            raise Refused(str(refused)) from refused

    @activity.defn(name=f"undo_{name}", no_thread_cancel_exception=True)
    def undo(receipt: Receipt[Do, Done]) -> Restoration:
        before = receipt.before_as(Before) or Before(values={})
        try:
            residue = vendor.undo(
                receipt.call.request.step, receipt.result.number, receipt.call.key, before.values
            )
        except vendor.Changed as changed:
            raise Conflict(str(changed)) from changed
        return Restoration.residue(residue) if residue else Restoration.exact()

    @activity.defn(name=f"find_{name}", no_thread_cancel_exception=True)
    def find(call: Call[Do]) -> Applied[Done] | Absent | Unknown:
        before = remembered(Before) or Before(values={})
        try:
            record_id = vendor.find(call.request.step, call.key, before.values)
        except vendor.CannotTell as why:
            return Unknown(why=str(why))
        return Applied(result=Done(number=record_id)) if record_id else Absent()

    can_repeat = Repeat.LOOKED_UP if offer.can_be_found else Repeat.NEVER
    options: dict[str, Any] = {
        "name": collection.replace("/", "."),
        "description": f"{offer.offers} {collection}",
        "lookup": find if offer.can_be_found else None,
        "repeat": Repeat.DEDUPLICATED if offer.keys else can_repeat,
        "timeout": timedelta(seconds=LIMIT),
        "late_for": timedelta(seconds=LATE),
        "retries": Retries(tries=TRIES, first_wait=timedelta(seconds=SOON)),
    }
    if offer.back == "never":
        return Tool(forward=do, risk=Risk.HIGH, **options)
    return Tool(forward=do, compensate=undo, is_reversible=True, **options)


TOOLS = {where: tool(where, offer) for where, offer in offers().items()}


@workflow.defn
class DoTask:
    """Applies all steps in a saga."""

    @workflow.run
    async def run(self, steps: list[Step]) -> None:
        """Run the steps sequentially."""
        async with Block(approved=[tool.name for tool in TOOLS.values()]) as saga:
            for step in steps:
                await saga.step(TOOLS[step.where], Do(step=step))
            await saga.commit()


class Saga(OnTemporal):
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

    async def connected(self) -> Client:
        """Connect with the plugin, using a short sweep interval to speed up the benchmark."""
        sweeping = Sweeping(every=timedelta(seconds=3))
        plugin = RescindPlugin(TOOLS.values(), ledger=self.servers.postgres, sweeping=sweeping)
        return await Client.connect(self.servers.temporal, plugins=[plugin])

    async def ended(self, name: str) -> Said:
        """Poll the ledger for the saga's report. The sweeper finishes the saga of a terminated workflow."""
        with suppress(WorkflowFailureError):
            await self.handle(name).result()
        while True:
            for saga in await self.ledger.sagas_of(name):
                view = await self.ledger.show(saga.id)
                if view and (report := report_of(view)).outcome is not Outcome.RUNNING:
                    return said(report)
            await asyncio.sleep(0.2)


def said(report: SagaReport) -> Said:
    """Convert a saga report to the benchmark's format."""
    inexact_grades = (Grade.RESIDUE, Grade.EQUIVALENT)
    steps = [*enumerate(report.steps)]
    return Said(
        is_done=report.outcome is Outcome.COMPLETED,
        left=frozenset(
            n for n, step in steps if step.restoration and step.restoration.grade in inexact_grades
        ),
        asks=frozenset(n for n, step in steps if step in report.left),
        words="; ".join(f"{step.step} {step.state}: {step.error}" for step in report.left),
    )
