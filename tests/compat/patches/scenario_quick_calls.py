"""A workflow that calls an undoable activity locally, and uses a quick tool in a later workflow task."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, undoable
from tests.compat.keywords import new_keywords
from tests.compat.patches.scenarios import WRITE, Write


@activity.defn
async def tag_note(text: str) -> None: ...


@activity.defn
async def untag_note(text: str) -> None: ...


undoable(
    tag_note,
    undo=untag_note,
    idempotent=True,
    undo_timeout=timedelta(seconds=5),
    **new_keywords(creates=True, undo_idempotent=True),
)


@workflow.defn
class TagLocally:
    """Make three local calls, of which the second is too slow for a quick step, and roll back."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            for seconds in (5, 60, 5):
                await workflow.execute_local_activity(
                    tag_note, str(seconds), start_to_close_timeout=timedelta(seconds=seconds)
                )
            await saga.step(WRITE, Write())
            raise ApplicationError("planned", non_retryable=True)


SCENARIOS = {"rescind-quick-calls": TagLocally}
ACTIVITIES = [tag_note, untag_note]
