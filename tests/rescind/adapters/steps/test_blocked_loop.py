"""A blocked event loop slows a saga down. Rescind's own limits grow until its attempts fit into them."""

import asyncio
import time
from datetime import timedelta

import pytest
from temporalio import activity

from rescind import Saga
from rescind._core import _loop_lag
from rescind._core._timings import TIMINGS
from rescind._core.worker.runtime import _runtime
from rescind._core.worker.runtime._background import run_in_background
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import call, get_outcome
from tests.rescind.adapters.steps.books import Books, declare_charge
from tests.rescind.sagas import eventually


async def block(seconds):
    while True:
        time.sleep(seconds)  # noqa: ASYNC251
        await asyncio.sleep(0)


async def order():
    async with Saga() as saga:
        await call(Books.charge, "17")
        await saga.commit(final=True)
    return "committed"


@pytest.fixture
def short_limits(monkeypatch):
    """Scale the limits down to a turn of 20 ms, so that none fits a first attempt."""
    monkeypatch.setattr(TIMINGS, "loop_sample_seconds", 0.01)
    monkeypatch.setattr(TIMINGS, "min_loop_lag_seconds", 0.01)
    monkeypatch.setattr(TIMINGS, "admission_wait_seconds", 0.001)
    monkeypatch.setattr(_runtime, "ATTEMPT_OVERHEAD", timedelta(milliseconds=50))


async def test_saga_commits_and_the_log_names_the_cause(app, short_limits, caplog, monkeypatch):
    books = Books()
    declare_charge()
    begin = Ledger.begin

    async def fail_once(*arguments, **options):
        if activity.info().attempt == 1:
            raise ConnectionError
        return await begin(*arguments, **options)

    monkeypatch.setattr(Ledger, "begin", fail_once)
    async with books.serve(app, operations=False), run_in_background(block(0.02)):
        await eventually(_loop_lag.measure_lag)
        assert await app.run(order) == "committed"
    assert len(books.charges) == 1
    assert any(record.name == _loop_lag.__name__ for record in caplog.records)


async def test_limits_do_not_grow_on_a_loop_that_keeps_up():
    assert (_loop_lag.choose_patience(10), _loop_lag.explain_lag()) == (1, None)


@pytest.mark.ci
@pytest.mark.parametrize("is_blocked", [True, False])
async def test_bookkeeping_outlasts_its_timeout_only_on_a_blocked_loop(app, monkeypatch, is_blocked):
    """The first seal ends only once its successor has begun, or once it has heartbeated."""
    monkeypatch.setattr(
        "rescind._core.worker.runtime._interceptors.choose_patience", lambda _: 1 + is_blocked
    )
    books, seal, attempts = Books(), Ledger.seal, []
    declare_charge()

    async def hold_first(*arguments):
        attempts.append(activity.info().attempt)
        while attempts == [1]:
            [pending] = (await handle.describe()).raw_description.pending_activities
            if (
                pending.HasField("last_heartbeat_time")
                and pending.last_heartbeat_time != pending.last_started_time
            ):
                break
            await asyncio.sleep(0.2)
        return await seal(*arguments)

    monkeypatch.setattr(Ledger, "seal", hold_first)
    async with books.serve(app, operations=False):
        handle = await app.start(order)
        assert await get_outcome(handle) == "committed"
    assert attempts == ([1] if is_blocked else [1, 2])
