"""Record a session with `cinema.py`: a retry's memo, a sweep's open incident and an agent's notes."""

import asyncio
import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from temporalio.service import RPCError

from embedded.scripted_model import Words, calls, scripted_model
from rescind.recovery import SWEEP_ID
from tests.compat.discovery import ROOT
from tests.compat.released.samples.cinema import HOLD, QUEUE
from tests.compat.released.samples.ferry import read_log
from tests.compat.released.samples.session import PATIENCE, FileSession

_ANSWERS = (
    calls(("activity-hold_chair", {})),
    Words("I need the visitor's name."),
    calls(("activity-hold_chair", {"name": "ben"})),
    calls(("finish", {"summary": "Ben has a chair.", "success": True})),
)


class CinemaSession(FileSession):
    """Runs the sagas of `cinema.py`."""

    name = QUEUE
    workflow = "Admit"

    @asynccontextmanager
    async def run_worker(self, release: Path = ROOT) -> AsyncGenerator[None]:
        """Also run the worker's model."""
        with scripted_model() as model:
            model.answers = list(_ANSWERS)
            self.environment = self.environment | model.environment()
            async with super().run_worker(release):
                yield

    async def run_sagas(self) -> None:
        await self.leave_saga_waiting()
        await self.show_waiting_saga()

    async def leave_saga_waiting(self) -> None:
        """Let an agent finish, and leave the saga `ada` waiting for its second step, with an open incident."""
        agent = {"goal": "Seat Ben.", "model": self.environment["RESCIND_MODEL"], "tools": [HOLD.name]}
        await self.client.execute_workflow("rescind.RunAgent", agent, id="agent", task_queue=QUEUE)
        await self._start("ada", "ada")
        await self.sweep_until_alerted("open")

    async def show_waiting_saga(self) -> None:
        await self._run_commands("", "show ada")

    async def sweep_until_alerted(self, action: str) -> None:
        """Sweep until the channel has received an alert with this action."""
        async with asyncio.timeout(PATIENCE):
            while not any(alert.startswith(action) for alert in read_log("alerts", self.folder)):
                with suppress(RPCError):  # The worker may not have created the schedule yet.
                    await self.client.get_schedule_handle(SWEEP_ID).trigger()
                await asyncio.sleep(2)  # A schedule derives the workflow ID from the current second.
        await self._fetch_last_sweep()  # A sweep that the worker's end interrupts would delay the next one.

    async def fetch_agent_notes(self) -> dict[str, Any]:
        return await self.client.get_workflow_handle("agent").query("rescind_agent_notes")

    async def save_payloads(self, target: Path) -> None:
        waiting = await self.client.get_workflow_handle("ada").describe()
        payloads = {
            "memo": await waiting.memo(),
            "sweep": await self._fetch_last_sweep(),
            "agent notes": await self.fetch_agent_notes(),
        }
        (target / "cinema_payloads.json").write_text(json.dumps(payloads, indent=1) + "\n")

    async def _fetch_last_sweep(self) -> dict[str, Any]:
        schedule = await self.client.get_schedule_handle(SWEEP_ID).describe()
        return await self.client.get_workflow_handle(
            schedule.info.recent_actions[-1].action.workflow_id
        ).result()
