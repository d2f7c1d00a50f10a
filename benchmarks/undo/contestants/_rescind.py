"""Connects the benchmark to a Rescind saga and reads its report from the ledger."""

import asyncio
import time
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any, ClassVar, Self

from temporalio.client import Client, WorkflowFailureError

from benchmarks.undo.contestant import CALL_TIMEOUT_SECONDS, SWEEP_SECONDS
from benchmarks.undo.contestants._temporal import Handle, TemporalContestant
from benchmarks.undo.scoring import ReportedOutcome
from rescind import Grade, Outcome, RescindPlugin, SagaReport, Tool
from rescind._core.ledger._report import build_report_from_ledger
from rescind.ledger import Ledger, install
from rescind.reconciliation import Alert
from rescind.recovery import Sweeping

_ALERT_SECONDS = 6 * CALL_TIMEOUT_SECONDS
"""How long the alert about an unverified undo may take."""


class _AlertFolder:
    """An alert channel that the benchmark's process can read, with one file for each workflow run."""

    name = "folder"

    def __init__(self, path: Path) -> None:
        self._path = path

    async def send(self, alert: Alert) -> None:
        if alert.saga:
            with (self._path / f"{alert.saga.rpartition('/')[2]}.alerts").open("a") as file:
                file.write(f"{alert.text}\n")

    async def wait_for_steps(self, handle: Handle, steps: dict[int, str]) -> frozenset[int]:
        """Return the indexes of the steps that an alert names, once that is all of them or the time is up."""
        file, deadline = self._path / f"{handle.run_id}.alerts", time.monotonic() + _ALERT_SECONDS
        while True:
            text = file.read_text() if file.exists() else ""
            named = frozenset(n for n, step in steps.items() if step in text)
            if len(named) == len(steps) or time.monotonic() > deadline:
                return named
            await asyncio.sleep(0.5)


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
        plugin = RescindPlugin(
            self.tools,
            ledger=self.servers.postgres,
            sweeping=sweeping,
            alerts=[_AlertFolder(self.servers.path)],
        )
        return await Client.connect(self.servers.temporal, plugins=[plugin])

    async def ended(self, handle: Handle) -> ReportedOutcome:
        """Poll the ledger for the saga's report. The sweeper finishes the saga of a terminated workflow."""
        with suppress(WorkflowFailureError):
            await handle.result()
        while True:
            for saga in await self.ledger.sagas_of(handle.id):
                view = await self.ledger.show(saga.id) if saga.id.endswith(f"/{handle.run_id}") else None
                if view and (report := build_report_from_ledger(view)).outcome is not Outcome.RUNNING:
                    outcome = _convert_report(report)
                    unverified = {n: report.steps[n].step for n in outcome.unverified_steps}
                    alerted = await _AlertFolder(self.servers.path).wait_for_steps(handle, unverified)
                    return replace(outcome, alerted_steps=alerted)
            await asyncio.sleep(0.5)


def _convert_report(report: SagaReport) -> ReportedOutcome:
    steps = [*enumerate(report.steps)]
    grades = [(n, step.restoration.grade) for n, step in steps if step.restoration]
    return ReportedOutcome(
        is_done=report.outcome is Outcome.COMPLETED,
        residue_steps=frozenset(n for n, grade in grades if grade is Grade.RESIDUE),
        unverified_steps=frozenset(n for n, grade in grades if grade is Grade.UNVERIFIED),
        escalated_steps=frozenset(n for n, step in steps if step in report.left),
        message="; ".join(f"{step.step} {step.state}: {step.error}" for step in report.left)
        or str(report.error),
    )
