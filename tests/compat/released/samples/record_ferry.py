"""Record the histories, the ledger, the external state and the commands' JSON fields of a session with `ferry.py`."""

import asyncio

from tests.compat.released.samples.ferry import QUEUE, Passage
from tests.compat.released.samples.record_pantry import wait_for_end, wait_for_pause
from tests.compat.released.samples.session import FileSession
from tests.compat.released.workers import Handle

_PAST_PIVOT = Passage("hold board book commit")
_FINISHED = {
    "committed": (_PAST_PIVOT, {}),
    "pivot-declined": (_PAST_PIVOT, {"board": "declined"}),
    "declined": (Passage("hold book"), {"book": "declined"}),
    "wrapped": (Passage("book commit"), {"book": "wrapped"}),
    "quick-committed": (Passage("quick final"), {}),
    "quick-failed": (Passage("quick fail"), {}),
    "final-then-fail": (Passage("book final horn fail", locks=["decks/1"]), {}),
    "undo-lost": (Passage("book fail"), {"refund": "lost"}),
    "undo-repeated": (Passage("book fail"), {"cancel": "down"}),
    "undo-repeated-blindly": (Passage("hold fail"), {"free": "lost"}),
    "remote-undo-lost": (Passage("fare fail"), {"repay": "lost"}),
    **{
        f"{call}-{fault}": (Passage(f"hold {call} commit"), {"pay": fault})
        for call in ("fare", "toll")
        for fault in ("declined", "wrapped", "wrapped-lost")
    },
    "fare-pending": (Passage("fare commit"), {"pay": "pending"}),
}
"""Each passage with its faults, by workflow ID."""


class FerrySession(FileSession):
    """Runs the sagas of `ferry.py`."""

    name = QUEUE
    workflow = "Cross"

    async def run_sagas(self) -> None:
        await self.leave_open_work("ended-")
        await self.finish_open_work("ended-")
        await asyncio.gather(self.leave_open_work(), self.send_notices(), self.run_finished_sagas())

    async def run_finished_sagas(self) -> None:
        handles = [
            await self._start(name, passage, **faults) for name, (passage, faults) in _FINISHED.items()
        ]
        await asyncio.gather(*map(wait_for_end, handles))

    async def send_notices(self) -> None:
        """One rollback passes an undeclared call, and one saga commits on an undone effect."""
        await (await self._start_waiting("cancelled", Passage("book horn wait"))).cancel()
        for name, ending in ("first-try", "fail"), ("second-try", "commit"):
            await wait_for_end(await self._start(name, Passage(f"hold {ending}", name="regular")))
        await self._wait_for_alerts("cancelled", "second-try")

    async def leave_open_work(self, prefix: str = "") -> None:
        """Leave sagas that wait or are unfinished past their pivot, commits that keep a lock, and half of an undo."""
        await self._start(f"{prefix}waiting", _PAST_PIVOT, book="declined")
        await self._start(f"{prefix}in-doubt", _PAST_PIVOT, board="lost")
        unfinished = Passage("book board fail", locks=[f"{prefix}decks/2"])
        await wait_for_end(await self._start(f"{prefix}unfinished", unfinished))
        await wait_for_end(await self._start(f"{prefix}half-undone", Passage("book fail"), refund="down"))
        await self._start_waiting(
            f"{prefix}final", Passage("book final horn wait fail", locks=[f"{prefix}decks/3"])
        )
        keyed = Passage("book commit horn wait", key="a", locks=[f"{prefix}decks/4"])
        await self._start_waiting(f"{prefix}keyed", keyed)
        await self._wait_for_alerts(*(prefix + name for name in ("waiting", "in-doubt", "unfinished")))

    async def finish_open_work(self, prefix: str = "") -> None:
        """Let each saga of `leave_open_work` go forward, and keep the unfinished one."""
        await self._run_commands(
            prefix,
            "unresolved --check",
            "show {}waiting",
            "show {}unfinished",
            "show {}half-undone",
            "undo {}unfinished --dry-run",
            "approve {}waiting --who anna",
            'confirm {}in-doubt board_ferry#1 --result "aboard" --who anna',
            "keep {}unfinished --note sailed --who anna",
        )
        for name in ("final", "keyed"):
            await self.client.get_workflow_handle(prefix + name).signal("proceed")
        for name in ("waiting", "in-doubt", "keyed"):
            await self.client.get_workflow_handle(prefix + name).result()
        await wait_for_end(self.client.get_workflow_handle(f"{prefix}final"))

    async def _start_waiting(self, name: str, passage: Passage) -> Handle:
        return await wait_for_pause(await self._start(name, passage))
