"""A workflow passes the message of `UndoIncomplete` to a later call, which is then compared on replay."""

from datetime import timedelta

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Risk, Saga, UndoIncomplete, undoable


@activity.defn
async def send_refund_letter(iban: str) -> None:
    pass


@activity.defn
async def file_complaint(text: str) -> None:
    pass


undoable(send_refund_letter, undo=None, risk=Risk.HIGH, idempotent=True)


@workflow.defn
class QuoteIncompleteUndo:
    """The text decides the activity's ID, as a step's request decides an approval's digest."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        timeout = timedelta(seconds=10)
        try:
            async with Saga(approved=[send_refund_letter]):
                await workflow.execute_activity(send_refund_letter, "DE02", start_to_close_timeout=timeout)
        except UndoIncomplete as error:
            name = "with-arguments" if "DE02" in error.message else "without-arguments"
            await workflow.execute_activity(
                file_complaint, error.message, activity_id=name, start_to_close_timeout=timeout
            )


SCENARIOS = {"rescind-omits-arguments": QuoteIncompleteUndo}
ACTIVITIES = [send_refund_letter, file_complaint]
