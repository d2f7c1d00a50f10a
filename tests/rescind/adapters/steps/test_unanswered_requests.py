"""What a rollback waits for after a lost response. The provider's delay is an hour here, unless a test ends it."""

import time
from contextlib import nullcontext
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Create, Saga, get_saga_report, idempotency_key, undoable
from rescind._core._timings import TIMINGS
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import call, get_outcome, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import eventually, until


@pytest.fixture(autouse=True)
def long_delay(monkeypatch):
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", 3600)
    monkeypatch.setattr(TIMINGS, "default_verify_seconds", 0)
    monkeypatch.setattr(TIMINGS, "brief_lookup_retry_seconds", 0)


class Shop:
    """Loses the response to its first charge. `after_release` runs when the earlier step is undone."""

    def __init__(self):
        self.charges, self.calls, self.log, self.pager = {}, 0, [], Pager()
        self.is_down, self.looks_after_refund, self.brief_errors = False, 0, []
        self.after_release = lambda: None

    @activity.defn
    async def reserve(self) -> None:
        pass

    @activity.defn
    async def release(self) -> None:
        self.log.append("release")
        self.after_release()

    @activity.defn
    async def charge(self) -> str:
        self.key = self.charges[idempotency_key()] = idempotency_key()
        self.calls += 1
        if self.calls == 1:
            self.lost_at = time.monotonic()
            raise TimeoutError
        return self.key

    @activity.defn
    async def refund(self, payment: str) -> None:
        self.log.append("refund")
        self.charges.pop(payment, None)

    async def find(self) -> str | None:
        self.looks_after_refund += "refund" in self.log
        if self.is_down:
            raise LookupError("the order no longer exists")
        if self.brief_errors:
            raise self.brief_errors.pop()
        return self.charges.get(idempotency_key())

    def serve(self, app, **declared):
        undoable(Shop.reserve, undo=Shop.release, writes=Create(), idempotent=True)
        undoable(Shop.charge, undo=Shop.refund, writes=Create(lookup=self.find), idempotent=True, **declared)
        activities = (self.reserve, self.release, self.charge, self.refund)
        return app.serve(*activities, operations=True, alerts=[self.pager], cache=10)


def order(attempts, *, in_savepoint=False, **policy):
    async def run():
        async with (
            Saga(locks=[workflow.info().workflow_id]) as saga,
            saga.savepoint() if in_savepoint else nullcontext(),
        ):
            await call(Shop.reserve)
            await call(Shop.charge, retry_policy=retries(attempts, **policy))
            raise ApplicationError("out of stock", type="OutOfStock")

    return run


async def is_waiting(handle, shop):
    """Whether an undo has verified its compensation, and now waits for its next attempt."""
    pending = (await handle.describe()).raw_description.pending_activities
    return shop.looks_after_refund and any(
        each.attempt > 1 and "/undo" in each.activity_id for each in pending
    )


async def test_request_that_the_lookup_has_found_is_not_waited_for(app):
    shop = Shop()
    async with shop.serve(app):
        handle = await app.start(order(attempts=1))
        assert await get_outcome(handle) == "OutOfStock"
        assert (await get_saga_report(handle)).steps[1].restoration.grade == "equivalent"
    assert (shop.log, shop.charges) == (["refund", "release"], {})


async def test_earlier_step_is_undone_during_the_wait_which_keeps_the_locks(app):
    shop = Shop()
    async with shop.serve(app), Ledger(app.dsn) as ledger:
        handle = await app.start(order(attempts=2))
        await eventually(lambda: shop.log == ["refund", "release"])
        await until(lambda: is_waiting(handle, shop))
        assert [lock.state for lock in await ledger.locks() if handle.id in lock.saga] == ["held"]
        await handle.terminate()


@pytest.mark.parametrize(
    ("declared", "in_savepoint"),
    [({"max_provider_delay": timedelta(hours=1)}, False), ({}, True)],
    ids=["a stated delay", "a partial rollback"],
)
async def test_earlier_step_waits(app, declared, in_savepoint):
    shop = Shop()
    shop.calls = len(declared)  # a stated delay also follows a call that returned
    async with shop.serve(app, **declared):
        handle = await app.start(order(attempts=2, in_savepoint=in_savepoint))
        await until(lambda: is_waiting(handle, shop))
        assert shop.log == ["refund"]
        await handle.terminate()


async def test_late_request_still_reaches_the_caller_and_an_operator(app):
    shop = Shop()
    shop.after_release = lambda: shop.charges.update({shop.key: shop.key})
    async with shop.serve(app):
        handle = await app.start(order(attempts=2))
        assert await get_outcome(handle) == "UndoIncomplete"
        await eventually(lambda: shop.pager.was_alerted(handle))


@pytest.mark.parametrize("seconds_left", [0, 3], ids=["after the wait", "during the wait"])
async def test_one_failed_lookup_does_not_hide_a_late_request(app, monkeypatch, seconds_left):
    """The wait counts from the lost request, so it ends well before the same delay has passed for the retry."""
    monkeypatch.setattr(TIMINGS, "brief_lookup_retry_seconds", 3600)
    shop = Shop()

    def land():
        shop.charges[shop.key] = shop.key
        shop.brief_errors.append(ConnectionError())
        TIMINGS.default_provider_delay_seconds = time.monotonic() - shop.lost_at + seconds_left

    shop.after_release = land
    async with shop.serve(app):
        handle = await app.start(order(attempts=2, initial_interval=timedelta(seconds=2)))
        assert await get_outcome(handle) == "UndoIncomplete"
        await eventually(lambda: shop.pager.was_alerted(handle))


async def test_lookup_that_needs_the_earlier_step_leaves_the_undo_unverified_without_a_page(app):
    shop = Shop()

    def remove_order():
        shop.is_down = True
        TIMINGS.default_provider_delay_seconds = 0

    shop.after_release = remove_order
    async with shop.serve(app):
        handle = await app.start(order(attempts=2))
        assert await get_outcome(handle) == "OutOfStock"
        assert (await get_saga_report(handle)).steps[1].restoration.grade == "unverified"
    assert not shop.pager.list_about(handle)
