"""A workflow by hand that takes its time."""

import asyncio

from temporalio import workflow
from temporalio.exceptions import FailureError

with workflow.unsafe.imports_passed_through():
    from tests.rescind.adapters.congress import SOON, TRIES, book_room, charge, refund


class Stay:
    """A guest pays, comes, and gets a room."""

    def __init__(self) -> None:
        self.has_arrived = False

    @workflow.signal
    def arrive(self) -> None:
        """The guest is there."""
        self.has_arrived = True

    async def stay(self, guest: str) -> int:
        payment = await workflow.execute_activity(
            charge, args=[guest, 4200], start_to_close_timeout=SOON, retry_policy=TRIES
        )
        await workflow.wait_condition(lambda: self.has_arrived)
        await workflow.execute_activity(
            book_room, args=[guest, 2], start_to_close_timeout=SOON, retry_policy=TRIES
        )
        return payment

    async def stay_by_hand(self, guest: str) -> int:
        try:
            return await self.stay(guest)
        except (FailureError, asyncio.CancelledError):
            await workflow.execute_activity(refund, guest, start_to_close_timeout=SOON)
            raise


@workflow.defn(name="Stay")
class StayBefore(Stay):
    """By hand."""

    @workflow.run
    async def run(self, guest: str) -> int:
        return await self.stay_by_hand(guest)
