"""Record a session with `bakery.py`: a completion by hand, upserts whose lookup was down, and an irreversible call."""

from tests.compat.released.samples.bakery import QUEUE
from tests.compat.released.samples.record_pantry import wait_for_end
from tests.compat.released.samples.session import PATIENCE, FileSession
from tests.compat.released.workers import Handle
from tests.rescind.sagas import until

_STEPS = {"completed": "send_van", "unchecked": "put_label", "absent": "put_label", "lit": "light_oven"}


class BakerySession(FileSession):
    """Runs the sagas of `bakery.py`."""

    name = QUEUE
    workflow = "Bake"

    async def run_sagas(self) -> None:
        await self.leave_open_work()
        await self.finish_open_work()

    async def leave_open_work(self) -> None:
        """Leave each saga open after its only step."""
        for name, step in _STEPS.items():
            handle = await self._start(name, (step, name))
            if name == "completed":
                await self._complete_by_hand(handle)
            await until(lambda handle=handle: handle.query("has_called"), within=PATIENCE)
        await self._wait_for_alerts("completed")

    async def finish_open_work(self) -> None:
        """Commit the irreversible call, and roll back the others. Only the label that may have existed alerts."""
        for name in _STEPS:
            handle = self.client.get_workflow_handle(name)
            await handle.signal("decide", name == "lit")
            await wait_for_end(handle)
            await self._run_commands("", f"show {name}")
        await self._wait_for_alerts("unchecked")

    async def _complete_by_hand(self, handle: Handle) -> None:
        async def is_retried() -> bool:
            return any(
                each.attempt > 1 for each in (await handle.describe()).raw_description.pending_activities
            )

        await until(is_retried, within=PATIENCE)
        step = self.client.get_async_activity_handle(
            workflow_id=handle.id, run_id=None, activity_id="send_van#1"
        )
        await step.complete("van-9")
