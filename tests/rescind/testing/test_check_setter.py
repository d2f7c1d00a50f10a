"""`check_saga` passes a step that is its own undo through `restores`."""

import uuid
from collections import defaultdict
from datetime import timedelta

import pytest
from temporalio import activity, workflow

from rescind import NON_RETRYABLE, Saga, undoable

CABINS: dict[str, str] = defaultdict(lambda: "inside")


@activity.defn
async def set_cabin(guest: str, cabin: str) -> None:
    CABINS[guest] = cabin.lower()


async def get_cabin(guest: str) -> str:
    return CABINS[guest]


undoable(
    set_cabin,
    undo=set_cabin,
    state=get_cabin,
    restores="cabin",
    acts_on=("cabins/{guest}",),
    idempotent=True,
    rejected=NON_RETRYABLE,
)


@workflow.defn(sandboxed=False)
class UpgradeCabin:
    """Changes one value twice."""

    @workflow.run
    async def run(self, guest: str) -> None:
        async with Saga() as saga:
            for cabin in ("Balcony", "suite"):
                await workflow.execute_activity(
                    set_cabin, args=[guest, cabin], start_to_close_timeout=timedelta(seconds=30)
                )
            await saga.commit()


@pytest.mark.ci
async def test_setter_passes_the_check(check_rescind_saga):
    report = await check_rescind_saga(
        UpgradeCabin, lambda: uuid.uuid4().hex, lambda guest: {"cabin": CABINS[guest]}, activities=[set_cabin]
    )
    assert "operator" not in str(report.require())
