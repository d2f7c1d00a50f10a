"""A workflow that calls a step's compensation itself."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Saga, undoable


@activity.defn
async def pin_note(text: str) -> None: ...


@activity.defn
async def unpin_note(text: str) -> None: ...


undoable(pin_note, undo=unpin_note)


@workflow.defn
class PinAndUnpin:
    """Pin a note, unpin it, and commit."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga() as saga:
            for function in (pin_note, unpin_note):
                await workflow.execute_activity(function, patch, start_to_close_timeout=timedelta(seconds=30))
            await saga.commit()


SCENARIOS = {"rescind-explicit-undo": PinAndUnpin}
ACTIVITIES = [pin_note, unpin_note]
