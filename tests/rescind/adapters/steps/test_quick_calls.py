"""With quick steps, an `undoable` activity that the workflow calls locally stays a local activity."""

import asyncio
import json
import logging
from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner

from rescind import RescindPlugin, Risk, Saga, undoable
from rescind._core._timings import TIMINGS
from rescind._core.reports._history_steps import read_steps_from_history
from rescind._core.saga import _quick_calls
from tests.rescind.adapters.steps.app import (
    SECOND,
    App,
    RunBody,
    call_locally,
    get_outcome,
    in_saga,
    pause,
    retries,
)
from tests.rescind.adapters.steps.bank import Bank
from tests.rescind.sagas import Handle, eventually
from tests.support.sdk_limits import long_deadlock_limit

pytestmark = pytest.mark.ci

QUICK: dict[str, Any] = {"quick_steps": True, "cache": 100}
SHORT_UNDO: dict[str, Any] = {"undo_timeout": 15 * SECOND}


@pytest.fixture(autouse=True)
def long_workflow_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TIMINGS, "max_workflow_task_seconds", 120)
    monkeypatch.setattr(_quick_calls, "_warnings", set())


@pytest.fixture
def bank() -> Bank:
    return Bank()


def charge(**options: Any) -> Any:
    return call_locally("charge", "ada", **options)


async def list_local_steps(handle: Handle) -> list[str]:
    """Return the IDs of the steps and compensations that have ended as local activities."""
    markers = (event.marker_recorded_event_attributes for event in (await handle.fetch_history()).events)
    data = (marker.details["data"] for marker in markers if marker.marker_name == "core_local_activity")
    ids = (json.loads(each.payloads[0].data)["activity_id"] for each in data)
    return [name for name in ids if "#" in name]


def list_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    records = (record for record in caplog.records if record.levelno == logging.WARNING)
    return [record.getMessage() for record in records if "as a regular activity" in record.getMessage()]


@pytest.mark.parametrize(
    ("declared", "local_undos"),
    [(SHORT_UNDO, ["charge#2/undo", "charge#1/undo"]), ({}, [])],
    ids=["short", "default"],
)
async def test_compensation_is_local_if_its_timeout_is_short(
    app: App, bank: Bank, declared: dict[str, Any], local_undos: list[str]
) -> None:
    bank.declare(**declared)
    async with app.serve(*bank.activities, **QUICK):
        handle = await app.start(in_saga(lambda: asyncio.gather(charge(), charge()), fail=True))
        assert await get_outcome(handle) == "Later"
    local = await list_local_steps(handle)
    assert (sorted(local[:2]), local[2:]) == (["charge#1", "charge#2"], local_undos)
    assert (bank.payments, bank.refunds) == ({}, ["rollback"] * 2)
    assert [step.report.state for step in await read_steps_from_history(handle)] == ["undone"] * 2


@pytest.mark.release
@pytest.mark.parametrize(
    ("worker", "declared", "options", "reason"),
    [
        ({"cache": 100}, {}, {}, "quick_steps=True"),
        ({"quick_steps": True}, {}, {}, "workflow cache"),
        (QUICK, {}, {"start_to_close_timeout": 16 * SECOND}, "needs a timeout"),
        (QUICK, {}, {"activity_id": "mine"}, "activity_id"),
        (QUICK, {"undo_timeout": 16 * SECOND}, {}, "undo_timeout"),
        (QUICK, {"undo": None, "risk": Risk.HIGH}, {}, "cannot be undone"),
    ],
)
async def test_other_calls_are_regular_and_the_worker_says_why_once(
    app: App,
    bank: Bank,
    caplog: pytest.LogCaptureFixture,
    worker: Any,
    declared: Any,
    options: Any,
    reason: str,
) -> None:
    async def body() -> None:
        async with Saga(approved=["charge"]) as saga:
            await charge(**options)
            await charge(**options)
            await saga.commit()

    stated = {"undo": Bank.refund, "undo_idempotent": True, "creates": True}
    undoable(Bank.charge, idempotent=False, **declared if "undo" in declared else stated | declared)
    async with app.serve(*bank.activities, **worker):
        handle = await app.start(body)
        await handle.result()
    assert (len(bank.payments), await list_local_steps(handle)) == (2, [])
    assert [reason in warning for warning in list_warnings(caplog)] == [True]


@pytest.mark.parametrize(
    ("first", "second", "local"),
    [
        ({"cache": 100}, QUICK, []),
        (QUICK, {"cache": 100}, ["charge#1"]),
        (QUICK, QUICK | {"seconds": 60}, ["charge#1", "charge#1/undo"]),
        (QUICK | {"seconds": 60}, QUICK, ["charge#2", "charge#2/undo"]),
    ],
    ids=["switched on", "switched off", "longer timeout", "shorter timeout"],
)
async def test_running_workflow_survives_a_deploy_that_changes_the_conditions(
    app: App, bank: Bank, first: Any, second: Any, local: list[str]
) -> None:
    async def body() -> None:
        await charge(start_to_close_timeout=seconds * SECOND)
        await pause()
        await charge(start_to_close_timeout=seconds * SECOND)

    bank.declare(**SHORT_UNDO)
    first, second = dict(first), dict(second)
    seconds, sticky = first.pop("seconds", 5), {"sticky_queue_schedule_to_start_timeout": SECOND}
    async with app.serve(*bank.activities, worker_options=sticky, **first):
        handle = await app.start_paused(in_saga(body, fail=True))
    seconds = second.pop("seconds", 5)
    async with app.serve(*bank.activities, **second):
        await handle.signal(RunBody.resume)
        assert await get_outcome(handle) == "Later"
    assert (await list_local_steps(handle), bank.payments, len(bank.refunds)) == (local, {}, 2)


async def test_workflow_worker_that_cannot_run_the_step_uses_the_task_queue(app: App, bank: Bank) -> None:
    """It has the activity, without which the SDK rejects a local call, but started before the declaration."""
    async with app.serve(*bank.activities, worker_options={"no_remote_activities": True}, **QUICK):
        bank.declare(**SHORT_UNDO)
        async with app.serve(*bank.activities, worker_options={"workflows": []}):
            handle = await app.start(in_saga(charge))
            await handle.result()
    assert (len(bank.payments), await list_local_steps(handle)) == (1, [])


async def test_no_attempt_starts_after_the_total_timeout(app: App) -> None:
    """The third attempt would start after six seconds."""

    async def body() -> None:
        await charge(
            schedule_to_close_timeout=5 * SECOND, retry_policy=retries(0, initial_interval=2 * SECOND)
        )

    bank = Bank("request lost", "request lost")
    bank.declare(refused=[ConnectionError])
    async with app.serve(*bank.activities, **QUICK):
        handle = await app.start(in_saga(body))
        assert await get_outcome(handle) == "ConnectionError"
    assert (bank.payments, bank.refunds, await list_local_steps(handle)) == ({}, [], ["charge#1"])


async def test_repeated_task_repeats_no_call_and_undoes_the_branch_that_it_left(app: App, bank: Bank) -> None:
    discards = [True]

    async def body() -> None:
        await charge()
        if discards and discards.pop():
            await call_locally("charge", "bob")
            raise RuntimeError("the workflow task fails")

    bank.declare()
    async with app.serve(*bank.activities, **QUICK):
        await (await app.start(in_saga(body))).result()
    assert ([payment[:3] for payment in bank.payments], bank.refunds) == (["ada"], ["rollback"])


async def test_rollback_lets_a_running_call_finish(app: App) -> None:
    """Interrupting a call that has no lookup would leave it to an operator."""
    has_started, undone = asyncio.Event(), []

    @activity.defn
    async def hold_seat() -> str:
        has_started.set()
        await activity.wait_for_cancelled()
        await asyncio.sleep(0.1)
        return "12A"

    @activity.defn
    async def fail_later() -> None:
        await has_started.wait()
        raise ApplicationError("no flight", type="Later", non_retryable=True)

    def release_seat(seat: str) -> None:
        undone.append(seat)

    undoable(hold_seat, undo=release_seat, idempotent=False, undo_idempotent=False, creates=True)
    async with app.serve(hold_seat, fail_later, **QUICK):
        handle = await app.start(
            in_saga(lambda: asyncio.gather(call_locally(hold_seat), call_locally(fail_later)))
        )
        assert await get_outcome(handle) == "Later"
    assert (undone, await list_local_steps(handle)) == (["12A"], ["hold_seat#1"])


async def test_own_local_compensation_is_the_undo_of_a_quick_call(app: App, bank: Bank) -> None:
    async def body() -> None:
        assert await call_locally("refund", await charge()) == "refunded"

    bank.declare(**SHORT_UNDO)
    async with app.serve(*bank.activities, **QUICK):
        handle = await app.start(in_saga(body, fail=True))
        assert await get_outcome(handle) == "Later"
    assert (bank.payments, len(bank.refunds), await list_local_steps(handle)) == ({}, 1, ["charge#1"])


async def test_call_of_a_terminated_workflow_is_undone_although_no_history_has_it(
    app: App, bank: Bank
) -> None:
    release = asyncio.Event()

    @activity.defn
    async def wait_for_release() -> None:
        await release.wait()

    async def body() -> None:
        await charge()
        await call_locally(wait_for_release)

    bank.declare(**SHORT_UNDO)
    async with app.serve(*bank.activities, wait_for_release, operations=True, **QUICK):
        handle = await app.start(in_saga(body))
        await eventually(lambda: bool(bank.payments))
        await handle.terminate()
        release.set()
        report = await app.undo(handle)
    assert (await list_local_steps(handle), bank.payments) == ([], {})
    assert [step.state for step in report.steps] == ["undone"]


@pytest.mark.parametrize(
    ("options", "worker", "local"),
    [
        ({}, {}, ["charge#1", "charge#3"]),
        ({"schedule_to_close_timeout": 15 * SECOND}, {}, ["charge#1", "charge#2", "charge#3"]),
        ({}, {"no_remote_activities": True}, ["charge#1", "charge#2", "charge#3"]),
    ],
    ids=["plain", "deadline", "no activity worker"],
)
async def test_long_task_keeps_its_timer_for_a_call_that_must_not_wait_in_a_queue(
    app: App, bank: Bank, monkeypatch: pytest.MonkeyPatch, options: Any, worker: Any, local: list[str]
) -> None:
    """A replay follows the recorded choice, although the call's options have changed."""

    async def body() -> None:
        for _ in range(3):
            await charge(**current)

    monkeypatch.setattr(TIMINGS, "max_workflow_task_seconds", 0)
    bank.declare(**SHORT_UNDO)
    current = options
    async with app.serve(*bank.activities, worker_options=worker, **QUICK):
        handle = await app.start(in_saga(body))
        await handle.result()
    assert await list_local_steps(handle) == local
    current = {} if options else {"schedule_to_close_timeout": 15 * SECOND}
    replayer = Replayer(
        workflows=[RunBody],
        workflow_runner=UnsandboxedWorkflowRunner(),
        plugins=[RescindPlugin()],
    )
    with long_deadlock_limit():
        await replayer.replay_workflow(await handle.fetch_history())
