"""A failover repair does not let a step that was waiting for a lock pass its holder."""

from datetime import timedelta

import pytest

from rescind._core.ledger._restore_calls import IncompleteEffect, RestoredStep
from rescind._core.ledger._results import Go, LedgerRefusal, StepIsolation
from rescind.ledger import Ledger
from tests.rescind.ledger.contenders import create_contenders


@pytest.mark.parametrize("is_worker_late", [False, True])
@pytest.mark.parametrize(("held", "expected"), [("account", LedgerRefusal), ("other", Go)])
async def test_retry_of_an_unknown_attempt(
    ledger: Ledger, held: str, expected: type, is_worker_late: bool
) -> None:
    holder, waiter = create_contenders(ledger, 2)
    namespace, at = holder.id.partition("/")[0], waiter.at("account")
    await holder.write(held, lock=True)
    await ledger.force_repair(namespace, timedelta(), "anna")
    timeline = (await ledger.watch_timeline(namespace)).timeline
    assert await ledger.restore_step(at, RestoredStep(tool="test.set", origin={}))
    if is_worker_late:
        await ledger.finish_repair(namespace, timeline, "anna")
    await ledger.restore_locks(at, StepIsolation(("account",), lock=True))
    settings = {"version": 1, "repeat": "deduplicated", "late": 0, "origin": {}}
    await ledger.complete_effect(IncompleteEffect(at.saga, at.key, "test.set", {}), settings)
    if not is_worker_late:
        await ledger.finish_repair(namespace, timeline, "anna")

    assert isinstance(await waiter.begin("account", lock=True), expected)
    assert (await ledger.verify(namespace)).differences == []


async def test_completed_step_keeps_the_sensitive_names_of_its_history(ledger: Ledger) -> None:
    [saga] = create_contenders(ledger, 1)
    at = saga.at("pay")
    await ledger.force_repair(saga.id.partition("/")[0], timedelta(), "anna")
    await ledger.restore_step(at, RestoredStep(tool="test.set", origin={"sensitive": ["number"]}))
    settings = {"version": 1, "repeat": "never", "late": 0, "origin": {"undo": {"sensitive": ["iban"]}}}
    await ledger.complete_effect(IncompleteEffect(at.saga, at.key, "test.set", {}), settings)

    assert (await ledger.show(saga.id)).effects[0].origin == {"undo": {"sensitive": ["iban", "number"]}}
