"""A worker whose ledger connections or threads are taken delays steps and loses no attempt."""

import asyncio
import math
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment
from temporalio.worker import (
    ActivityInboundInterceptor,
    ExecuteActivityInput,
    Interceptor,
    Worker,
)

from rescind._core._timings import TIMINGS
from rescind._core.ledger import _pool
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._pool import ConnectionPool
from rescind._core.ledger._turnstile import LedgerBusy, Ticket, Turnstile, current_ticket
from rescind._core.worker.forward import _forward, _forward_state
from rescind._core.worker.runtime import _runtime
from rescind._core.worker.runtime._attempt import start_activity_state
from rescind._core.worker.runtime._backoff import correct_backoff
from tests.rescind.sagas import Handle, Sagas, until
from tests.rescind.toy_workflows import WORKFLOWS, MakeThings, Plan
from tests.rescind.toy_world import MAKE_IN_THREAD, TOOLS, World
from tests.support.app import ConnectApp

pytestmark = pytest.mark.ci


async def queue_up(turnstile: Turnstile, *, is_new: bool) -> asyncio.Task[bool]:
    task = asyncio.create_task(turnstile.enter(60, is_new=is_new))
    await asyncio.sleep(0)
    return task


async def test_turnstile_serves_started_work_first_and_keeps_no_turn_for_a_cancelled_waiter() -> None:
    turnstile = Turnstile(1)
    assert await turnstile.enter(0, is_new=True)
    assert not await turnstile.enter(0.01, is_new=True)
    new, cancelled, outcome = [await queue_up(turnstile, is_new=is_new) for is_new in (True, False, False)]
    room = asyncio.create_task(turnstile.wait_for_room())
    await asyncio.sleep(0)
    turnstile.leave()
    cancelled.cancel()
    assert await outcome
    assert (new.done(), room.done()) == (False, False)
    turnstile.leave()
    assert await new
    await room


async def test_started_work_waits_as_long_as_the_ledger_responds() -> None:
    turnstile = Turnstile(1)
    await turnstile.enter(0, is_new=True)
    turnstile.last_response = time.monotonic() + 60
    outcome = asyncio.create_task(turnstile.enter(0.01, is_new=False))
    assert not await turnstile.enter(0.05, is_new=True)
    turnstile.leave()
    assert await outcome
    turnstile.last_response = time.monotonic()
    assert not await turnstile.enter(0.01, is_new=False)


@dataclass
class Jam(Interceptor):
    """Takes the worker's only connection: on request, and after an activity has failed with a connection error."""

    turnstile: Any = None

    async def take(self) -> None:
        assert await self.turnstile.enter(60, is_new=False)

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's name)
        take = self.take

        class Inbound(ActivityInboundInterceptor):
            async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's name)
                try:
                    return await super().execute_activity(input)
                except Exception as error:
                    if isinstance(error.__cause__, ConnectionResetError):
                        await take()
                    raise

        return Inbound(next)


@pytest.fixture
async def jam(connect_app: ConnectApp, sagas: Sagas) -> AsyncIterator[Jam]:
    client, jam = await connect_app(TOOLS, ledger_connections=1, operations=False), Jam()
    plugin: Any = client.config()["plugins"][0]
    async with Worker(client, task_queue=sagas.task_queue, workflows=WORKFLOWS, interceptors=[jam]):
        await (await sagas.start(MakeThings.run, Plan(world="", things=[]))).result()
        jam.turnstile = plugin._runtime.ledger._pool._turnstile
        yield jam


async def wait_until_turned_away(handle: Handle, attempt: int) -> None:
    async def is_turned_away() -> bool:
        return any(
            pending.attempt >= attempt and pending.last_failure.application_failure_info.type == "Overloaded"
            for pending in (await handle.describe()).raw_description.pending_activities
        )

    await until(is_turned_away, within=60)


async def list_events(sagas: Sagas, handle: Handle, name: str) -> list[str]:
    return [line.event for line in (await sagas.view(handle)).journal if line.event == name]


async def test_steps_and_undos_that_are_turned_away_record_nothing_and_keep_their_attempts(
    jam: Jam, sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(TIMINGS, "max_slot_hold_seconds", 0)
    monkeypatch.setattr(TIMINGS, "admission_wait_seconds", 0.1)
    world.plan["unmake a"] = ["fail"]
    undone = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], fail=True))
    await wait_until_turned_away(undone, attempt=2)
    unrepeatable = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["b"], tool="toy.make_blind")
    )
    await wait_until_turned_away(unrepeatable, attempt=4)
    jam.turnstile.leave()
    assert await unrepeatable.result() == ["b"]
    await sagas.failure(undone)
    assert (list(world.things), await sagas.states(undone)) == (["b"], ["undone"])
    assert len(await list_events(sagas, unrepeatable, "begin")) == 1
    assert len(await list_events(sagas, undone, "undo_begin")) == 2


async def test_attempts_that_were_turned_away_do_not_lengthen_the_backoff(
    jam: Jam, sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read_delay() -> timedelta | None:
        for pending in (await handle.describe()).raw_description.pending_activities:
            failure = pending.last_failure.application_failure_info
            if failure.type == "ConnectionResetError":
                return failure.next_retry_delay.ToTimedelta()
        return None

    async def has_failed() -> bool:
        return await read_delay() is not None

    monkeypatch.setattr(TIMINGS, "max_slot_hold_seconds", 0)
    monkeypatch.setattr(TIMINGS, "admission_wait_seconds", 0.1)
    world.plan["make a"] = ["fail"]
    await jam.take()
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    await wait_until_turned_away(handle, attempt=2)
    # The failure stays visible while its retry waits.
    monkeypatch.setattr(TIMINGS, "admission_wait_seconds", 60)
    jam.turnstile.leave()
    await until(has_failed, within=60)
    [scheduled] = [
        event.activity_task_scheduled_event_attributes
        for event in (await handle.fetch_history()).events
        if event.HasField("activity_task_scheduled_event_attributes")
    ]
    assert await read_delay() == scheduled.retry_policy.initial_interval.ToTimedelta()
    jam.turnstile.leave()
    assert await handle.result() == ["a"]


@pytest.mark.parametrize(
    ("uncounted", "recorded", "seconds"), [(7, None, 1), (0, 2, 2), (5, 20, 4), (0, None, None)]
)
@pytest.mark.parametrize("error", [ApplicationError("failed", type="Lost"), LedgerUnavailable("failed")])
async def test_backoff_follows_the_lower_count_of_attempts(
    error: Exception, uncounted: int, recorded: int | None, seconds: int | None
) -> None:
    async def fail() -> None:
        state = start_activity_state()
        state.uncounted_attempts, state.recorded_attempts = uncounted, recorded
        with correct_backoff():
            raise error

    environment = ActivityEnvironment()
    environment.info = replace(environment.info, attempt=8, retry_policy=RetryPolicy())
    with pytest.raises((ApplicationError, LedgerUnavailable)) as raised:
        await environment.run(fail)
    assert getattr(raised.value, "next_retry_delay", None) == (seconds and timedelta(seconds=seconds))


@pytest.mark.parametrize(("last_response", "keeps_slot"), [(-math.inf, False), (math.inf, True)])
async def test_attempt_waits_for_room_only_while_the_ledger_responds(
    last_response: float, keeps_slot: bool
) -> None:
    pool: Any = ConnectionPool("", max_size=0)
    pool._connect_error, pool._turnstile.last_response = "refused", last_response
    current_ticket.set(Ticket(max_wait=0.01))
    with pytest.raises(LedgerUnavailable) as raised:
        await pool.run(None)
    assert isinstance(raised.value, LedgerBusy) is keeps_slot


async def test_margin_starts_when_the_attempt_has_its_connection(
    jam: Jam, sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_waiting() -> bool:
        return bool(jam.turnstile._new)

    monkeypatch.setattr(TIMINGS, "admission_wait_seconds", 60)
    await jam.take()
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], tool="toy.make_blind"))
    await until(is_waiting, within=60)
    for module in (_pool, _forward, _forward_state, _runtime):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 10))
    jam.turnstile.leave()
    assert await handle.result() == ["a"]
    assert len(await list_events(sagas, handle, "begin")) == 1


@pytest.mark.release
@pytest.mark.parametrize(("tool", "call"), [("toy.make_in_thread", "make"), ("toy.count_in_thread", "count")])
async def test_wait_for_a_thread_uses_no_attempt(connect_app, sagas, world, tool, call) -> None:
    client = await connect_app(TOOLS, threads=1, operations=False)
    async with Worker(client, task_queue=sagas.task_queue, workflows=WORKFLOWS):
        async with client.config()["plugins"][0]._runtime.reserve_thread(MAKE_IN_THREAD):
            handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], tool=tool))
            await wait_until_turned_away(handle, attempt=5)
        await handle.result()
    assert world.log == [f"{call} a"]
