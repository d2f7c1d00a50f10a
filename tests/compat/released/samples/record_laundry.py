"""Record a session with `laundry.py`: an old value, a background last look, an undeclared call and a lost undo."""

from tests.compat.released.samples.laundry import QUEUE
from tests.compat.released.samples.record_pantry import wait_for_end
from tests.compat.released.samples.session import PATIENCE, FileSession
from tests.rescind.sagas import until

_CALLS = {
    "restored": ["set_program"],
    "undeclared": ["take_coins", "print_laundry_slip"],
    "late": ["hire_locker"],
}


class LaundrySession(FileSession):
    """Runs the sagas of `laundry.py`."""

    name = QUEUE
    workflow = "Wash"

    async def run_sagas(self) -> None:
        await self.leave_open_work()
        await self.finish_open_work()

    async def leave_open_work(self) -> None:
        """Leave a stuck undo whose outcome is unknown, three open sagas, and a last look that will find its effect."""
        await self._start("lost", ("lost", ["take_coins"]))
        await self._withdraw("lost")
        await self._wait_for_alerts("lost")
        (self.folder / "undeclared.log").write_text("paid\n")  # so that its undo is not lost
        for name, calls in _CALLS.items():
            handle = await self._start(name, (name, calls))
            await until(lambda handle=handle: handle.query("has_called"), within=PATIENCE)
        (self.folder / "late.visible").touch()

    async def finish_open_work(self) -> None:
        """Retry the stuck undo, and roll back the open sagas. Only the restored value causes no alert."""
        await self._run_commands("", "show lost", "retry lost take_coins#1 --who anna --yes")
        await self._wait_for_alerts("late")
        for name in _CALLS:
            await self._withdraw(name)
            await self._run_commands("", f"show {name}")
        await self._wait_for_alerts("undeclared")

    async def _withdraw(self, name: str) -> None:
        handle = self.client.get_workflow_handle(name)
        await handle.signal("withdraw")
        await wait_for_end(handle)
