"""Connects the benchmark to a Rescind saga and reads its report from the ledger."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta
from typing import Any, ClassVar, Self

from temporalio.client import Client, WorkflowFailureError

from benchmarks.undo.contestant import SWEEP_SECONDS
from benchmarks.undo.contestants._temporal import Handle, TemporalContestant
from benchmarks.undo.scoring import ReportedOutcome
from rescind import Grade, Outcome, RescindPlugin, SagaReport, Tool
from rescind._core.ledger._report import build_report_from_ledger
from rescind.ledger import Ledger, install
from rescind.recovery import Sweeping


class RescindContestant(TemporalContestant):
    """Base class for contestants that use Rescind. `tools` are passed to the plugin."""

    tools: ClassVar[tuple[Tool[Any, Any], ...]] = ()

    async def __aenter__(self) -> Self:
        """Install the ledger, and connect."""
        await asyncio.to_thread(install, self.servers.postgres)
        self.ledger = await Ledger(self.servers.postgres).__aenter__()
        return await super().__aenter__()

    async def __aexit__(self, *error: object) -> None:
        """Close the ledger connection."""
        await self.ledger.__aexit__(None, None, None)

    async def connect_client(self) -> Client:
        """Connect with the plugin."""
        sweeping = Sweeping(every=timedelta(seconds=SWEEP_SECONDS))
        plugin = RescindPlugin(self.tools, ledger=self.servers.postgres, sweeping=sweeping)
        return await Client.connect(self.servers.temporal, plugins=[plugin])

    async def ended(self, handle: Handle) -> ReportedOutcome:
        """Poll the ledger for the saga's report. The sweeper finishes the saga of a terminated workflow."""
        with suppress(WorkflowFailureError):
            await handle.result()
        while True:
            for saga in await self.ledger.sagas_of(handle.id):
                view = await self.ledger.show(saga.id) if saga.id.endswith(f"/{handle.run_id}") else None
                if view and (report := build_report_from_ledger(view)).outcome is not Outcome.RUNNING:
                    return _convert_report(report)
            await asyncio.sleep(0.5)


def _convert_report(report: SagaReport) -> ReportedOutcome:
    steps = [*enumerate(report.steps)]
    return ReportedOutcome(
        is_done=report.outcome is Outcome.COMPLETED,
        residue_steps=frozenset(
            n for n, step in steps if step.restoration and step.restoration.grade is Grade.RESIDUE
        ),
        escalated_steps=frozenset(n for n, step in steps if step in report.left),
        message="; ".join(f"{step.step} {step.state}: {step.error}" for step in report.left)
        or str(report.error),
    )
