"""Workflows that call a compensation themselves, or an undoable activity locally."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, undoable
from tests.compat.keywords import new_keywords


@activity.defn
async def pin_note(text: str) -> None:
    if not text:
        raise ApplicationError("the note is empty", type="Empty", non_retryable=True)


@activity.defn
async def unpin_note(text: str) -> None: ...


undoable(
    pin_note,
    undo=unpin_note,
    refused=["Empty"],
    **new_keywords(creates=True, idempotent=True, undo_idempotent=True),
)


@workflow.defn
class PinAndUnpin:
    """Pin a note, unpin it, and commit."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga() as saga:
            for function in (pin_note, unpin_note):
                await workflow.execute_activity(function, patch, start_to_close_timeout=timedelta(seconds=30))
            await saga.commit()


@workflow.defn
class PinLocally:
    """Fail in a local call."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga():
            await workflow.execute_local_activity(pin_note, "", start_to_close_timeout=timedelta(seconds=30))


SCENARIOS = {"rescind-local-call-errors": PinLocally, "rescind-explicit-undo": PinAndUnpin}
ACTIVITIES = [pin_note, unpin_note]
