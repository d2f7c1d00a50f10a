"""Record the histories, the ledger, the external state and the commands' JSON fields of a session with `auction.py`."""

import pytest
from temporalio.client import WorkflowUpdateFailedError

from tests.compat.released.samples.auction import QUEUE, Lot
from tests.compat.released.samples.record_pantry import wait_for_end, wait_for_pause
from tests.compat.released.samples.session import PATIENCE, FileSession
from tests.compat.released.workers import Handle, wait_for_approval_request
from tests.rescind.sagas import until

_SALE = Lot("reserve collect pay final")
_KEYED_SALE = Lot(_SALE.actions, key="a")
_EXPORT = Lot("reserve export final")
_FINISHED = {
    "keyed": (_KEYED_SALE, {}),
    "keyed-declined": (_KEYED_SALE, {"collect": "declined"}),
    "later": (Lot("reserve final, collect pay final"), {}),
    "returned-error": (Lot("reserve insure fail"), {}),
    "kept-commit": (Lot("reserve commit rollback", key="a"), {}),
}
_OPEN = {
    "pivot-paid": (_SALE, {"collect": "pending"}),
    "pivot-voided": (_SALE, {"collect": "pending"}),
    "pending": (_SALE, {"pay": "pending"}),
    "waiting": (_KEYED_SALE, {"pay": "declined"}),
    "held": (_SALE, {"pay": "declined"}),
    "unfinished": (_SALE, {"pay": "declined"}),
    "terminated": (Lot("reserve collect wait pay final"), {}),
    "approved": (_EXPORT, {}),
    "rejected": (_EXPORT, {}),
}
"""Each lot with its faults, by workflow ID."""

HOLD_COMMAND = "hold {}held pay_consignor#1 --for 7d --note cheque --who anna"


class AuctionSession(FileSession):
    """Runs the sagas of `auction.py`."""

    name = QUEUE
    workflow = "SellLot"

    async def run_sagas(self) -> None:
        await self.leave_open_work("ended-")
        await self.hold_step("ended-")
        await self.finish_open_work("ended-")
        for name, (lot, faults) in _FINISHED.items():
            await wait_for_end(await self._start(name, lot, **faults))
        await self._wait_for_alerts("kept-commit")
        await self.leave_open_work()
        await self.hold_step()

    async def leave_open_work(self, prefix: str = "") -> None:
        """Leave sagas that are pending, failed or stopped past their pivot, and two that lack a second vote."""
        handles = {}
        for name, (lot, faults) in _OPEN.items():
            handles[name] = await self._start(prefix + name, lot, **faults)
            # 0.7.0 records a worker's first call as if its lookup had no key, so later releases do not trust "not
            # found" for it. That call must not be the one that is voided.
            if name in ("pivot-paid", "pivot-voided"):
                await _wait_for_reconciliation(handles[name])
        await (await wait_for_pause(handles["terminated"])).terminate(reason="by mistake")
        for name in ("approved", "rejected"):
            await _give_first_vote(handles[name])
        await self._wait_for_alerts(*(prefix + name for name in ("pending", "waiting", "held", "unfinished")))
        await handles["unfinished"].execute_update(
            "reject", {"step": "pay_consignor#1", "who": "anna", "note": "later"}
        )
        await wait_for_end(handles["unfinished"])

    async def hold_step(self, prefix: str = "") -> None:
        await self._run_commands(prefix, HOLD_COMMAND)

    async def finish_open_work(self, prefix: str = "") -> None:
        """Let each saga of `leave_open_work` go forward, except the voided and the rejected one."""
        await self._run_commands(prefix, "unresolved --check", "show {}held", "show {}pivot-paid")
        self._settle_payments(prefix)
        await self._run_commands(
            prefix,
            "resume {}unfinished --dry-run",
            "resume {}unfinished --yes --who anna",
            "resume {}waiting~a --yes --who anna",
            "resume {}terminated --yes --who anna",
            'confirm {}held pay_consignor#1 --result "cheque" --who anna',
            "approve {}approved --who ben",
            "reject {}rejected --note embargo --who ben",
        )
        await self.client.get_workflow_handle(f"{prefix}terminated").signal("proceed")
        for name in _OPEN:
            handle = self.client.get_workflow_handle(prefix + name)
            await (wait_for_end(handle) if name in ("pivot-voided", "rejected") else handle.result())

    def _settle_payments(self, prefix: str) -> None:
        for flag in ("pivot-paid.collect", "pending.pay"):
            (self.folder / f"{prefix}{flag}").unlink()
        records = {record.read_text(): record for record in self.folder.glob("rsc-*")}
        records[f"{prefix}pivot-voided.collect"].unlink()


async def _give_first_vote(handle: Handle) -> None:
    """Also send two votes that are refused: one for another request, and a second one of the same approver."""
    vote = {"step": "export_lot#1", "who": "anna", "digest": await wait_for_approval_request(handle)}
    await handle.execute_update("approve", vote)
    for refused in (vote | {"who": "ben", "digest": "0" * 64}, vote):
        with pytest.raises(WorkflowUpdateFailedError):
            await handle.execute_update("approve", refused)


async def _wait_for_reconciliation(handle: Handle) -> None:
    async def has_started() -> bool:
        events = (await handle.fetch_history()).events
        return any(event.HasField("child_workflow_execution_started_event_attributes") for event in events)

    await until(has_started, within=PATIENCE)
