"""A step waits for a lookup that is down, visibly, and another worker can finish the wait."""

from typing import Any

import pytest
from temporalio import activity

from rescind import get_saga_report, undoable, undoable_remote
from rescind._core._timings import TIMINGS
from rescind._core.reports._wait_reader import fetch_waits
from rescind._core.reports._waits import WaitKind
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga, retries
from tests.rescind.sagas import until

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("is_remote", "down_after"),
    [(False, "start"), (False, "charge"), (False, "refund"), (True, "start"), (True, "charge")],
)
async def test_outage_costs_neither_an_alert_nor_the_verification(
    app: App, monkeypatch, is_remote: bool, down_after: str
) -> None:
    monkeypatch.setattr(TIMINGS, "lookup_retry_seconds", 300)
    log, outages = ["start"], {down_after}

    @activity.defn
    async def charge(order: str) -> str:
        log.append("charge")
        raise ConnectionResetError(f"the response for {order} was lost")

    @activity.defn
    async def refund(order: str) -> None:
        log.append("refund")

    @activity.defn
    async def find(order: str) -> str | None:
        if log[-1] in outages:
            raise ConnectionRefusedError("the bank is restarting")
        return f"payment-{order}" if log[-1] == "charge" else None

    declare: Any = undoable_remote if is_remote else undoable
    stated = {"lookup_by_key": False, "idempotent": False, "undo_idempotent": False}
    declare(charge, undo=refund, lookup=find, **stated, acts_on=("orders/{order}",), lock=True)
    options = {"retry_policy": retries(1)} | (
        {"schedule_to_close_timeout": 600 * SECOND} if is_remote else {}
    )

    async def is_wait_shown() -> bool:
        waits = await fetch_waits(app.client, f"{handle.id}/{handle.first_execution_run_id}")
        return any(wait.kind is WaitKind.LOOKUP and "restarting" in wait.text for wait in waits)

    async with app.serve(charge, refund, find, operations=is_remote):
        handle = await app.start(in_saga(lambda: call(charge, app.queue, **options), fail=True))
        await until(is_wait_shown)
        if is_remote:  # the lookup's own workflow would have to time out with its worker
            outages.clear()
            await get_outcome(handle)
    outages.clear()
    async with app.serve(charge, refund, find):
        assert await get_outcome(handle) == "Later"
        assert (await get_saga_report(handle)).is_fully_undone
    assert log == ["start", "charge", "refund"]
