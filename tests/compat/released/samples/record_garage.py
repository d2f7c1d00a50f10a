"""Record a session with `garage.py`: postponed last looks, an ID that was only found, and a reviewed replan."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ActivityError

from embedded.scripted_model import scripted_model
from tests.compat.discovery import ROOT
from tests.compat.released.samples.garage import MOVE, QUEUE
from tests.compat.released.samples.record_pantry import wait_for_end
from tests.compat.released.samples.session import PATIENCE, FileSession
from tests.compat.released.workers import Handle, wait_for_approval_request
from tests.rescind.sagas import until


def _make_plan(prefix: str, *positions: str) -> dict[str, object]:
    """Return a plan that moves the gate to each position in turn."""
    steps = [
        {"id": f"{prefix}{number}", "tool": MOVE.name, "arguments": {"position": position}}
        for number, position in enumerate(positions)
    ]
    return {"steps": [step | {"needs": [each["id"] for each in steps[:n]]} for n, step in enumerate(steps)]}


class GarageSession(FileSession):
    """Runs the sagas of `garage.py`."""

    name = QUEUE
    workflow = "Park"

    @asynccontextmanager
    async def run_worker(self, release: Path = ROOT) -> AsyncGenerator[None]:
        """Also run the worker's model, which keeps its repeat of a finished write after it is told of it."""
        with scripted_model() as model:
            model.answers = [_make_plan("again", "up")] * 2
            self.environment = self.environment | model.environment()
            async with super().run_worker(release):
                yield

    async def run_sagas(self) -> None:
        await self.leave_open_work()
        await self.finish_open_work()
        await self._leave_step_stuck("still-stuck")

    async def leave_open_work(self) -> None:
        """Leave a refunded payment, a replan without approval, a stuck undo, and one that awaits its last look."""
        ask = {"goal": "Open the gate.", "model": self.environment["RESCIND_MODEL"], "tools": [MOVE.name]}
        params = {
            "plan": _make_plan("move", "up", "down", "sideways"),
            "continuing": {"ask": ask, "task_queue": QUEUE},
        }
        plan = await self.client.start_workflow("rescind.ExecutePlan", params, id="plan", task_queue=QUEUE)
        await wait_for_end(await self._start("found", ("pay_fee", "found")))
        await wait_for_approval_request(plan)
        await self._leave_step_stuck("stuck")
        await self._postpone_last_look("postponed")

    async def finish_open_work(self) -> None:
        """Finish each saga. A restart must not succeed with the refunded payment, which was known only to a lookup."""
        (self.folder / "stuck.visible").unlink()
        await self._run_commands(
            "", "show stuck", "retry stuck rent_bay#1 --who anna", "approve plan --who anna"
        )
        await self.client.get_workflow_handle("plan").result()
        restart = await self._start("restart", ("pay_fee", "found"))
        with pytest.raises(WorkflowFailureError) as failure:
            await restart.result()
        assert isinstance(failure.value.cause, ActivityError)
        await wait_for_end(self.client.get_workflow_handle("postponed"))

    async def _leave_step_stuck(self, car: str) -> None:
        handle = await self._postpone_last_look(car)
        (self.folder / f"{car}.visible").touch()
        await wait_for_end(handle)
        await self._wait_for_alerts(car)

    async def _postpone_last_look(self, car: str) -> Handle:
        handle = await self._start(car, ("rent_bay", car))

        async def is_postponed() -> bool:
            return "rescind-postpones-last-look" in str((await handle.fetch_history()).events)

        await until(is_postponed, within=PATIENCE)
        return handle
