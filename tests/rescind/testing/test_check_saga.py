"""What a check of a whole saga finds, and when it says that it has shown nothing."""

import asyncio
import re
import signal
import sys
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from temporalio.client import Client, WorkflowHandle

from rescind.testing import Fault, RunVerdict, SagaNotTried, SagaNotWhole
from tests.rescind.testing.orders import by_hand, vendor
from tests.rescind.testing.small_sagas import BookOnce, BookOne, BookTogether, use_up
from tests.rescind.testing.trips import ACTIVITIES, BookTrip, Mistake, Trip, close, make, snapshot_trip

pytestmark = pytest.mark.release

FAILS = [Fault.FAILS]
LEFT = {
    Mistake.CHANGED: "suite (upgrade)",
    Mistake.STALE: "seat 14 (book_seat)",
    Mistake.MEETS: "folder (make#2)",
    Mistake.OUTSIDE: "visa (make)",
    Mistake.WRONG_ONE: "train back (make#6)",
}


@pytest.fixture
def new_trip(tmp_path: Path) -> Callable[..., Trip]:
    return lambda mistake=Mistake.NONE: Trip(str(tmp_path / uuid.uuid4().hex), mistake)


async def test_correct_saga_is_clean_when_each_step_fails(check_saga, new_trip: Callable[..., Trip]) -> None:
    """Every point at which a step fails is right, and each of its steps is one."""
    check = await check_saga(BookTrip, new_trip, snapshot_trip, activities=ACTIVITIES, faults=FAILS)
    assert check.require().steps == (
        *("make", "make#2", "make#3", "make#4", "book_seat"),
        *("upgrade", "make#5", "make#6", "close"),
    )
    assert [point.found for point in check.points] == [RunVerdict.CLEAN] * 9


@pytest.mark.parametrize("mistake", LEFT)
async def test_saga_level_mistake_is_reported_with_leftover_effects(
    check_saga, new_trip: Callable[..., Trip], mistake: Mistake
) -> None:
    """The saga is wrong where its last step fails, and the table says what is left and whose it is."""
    check = await check_saga(
        *(BookTrip, lambda: new_trip(mistake), snapshot_trip),
        activities=ACTIVITIES,
        faults=FAILS,
    )
    last = check.points[-1]
    assert (last.step, last.found) == ("close", RunVerdict.SILENT)
    assert LEFT[mistake] in [str(each) for each in last.left]
    with pytest.raises(SagaNotWhole, match=re.escape(LEFT[mistake])):
        check.require()


async def test_run_that_never_reaches_injected_fault_fails_check(
    check_saga, new_trip: Callable[..., Trip]
) -> None:
    """A run in which the planted fault was never reached is wrong, though nothing is left by it."""
    fresh, used = [new_trip(), new_trip()], new_trip()
    make(used.file, "trip")
    check = await check_saga(
        *(BookOnce, lambda: fresh.pop() if fresh else used, snapshot_trip),
        activities=[use_up, close],
        faults=FAILS,
    )
    last = check.points[-1]
    assert (last.found, last.left) == (RunVerdict.UNREACHED, ())
    assert "close was not called; use_up: this trip has been booked before" in last.why


@pytest.mark.parametrize(
    ("world", "said"),
    [
        (lambda _: [], "changed nothing in the snapshots"),
        (snapshot_trip, "ended as FAILED: this trip has been booked before"),
    ],
)
async def test_failed_or_effectless_baseline_run_raises_saga_not_tried(
    check_saga, new_trip: Callable[..., Trip], world: Callable[[Trip], list[str]], said: str
) -> None:
    """No trouble is tried, and the error says what to give."""
    trip = new_trip()
    if world is snapshot_trip:
        make(trip.file, "trip")
    with pytest.raises(SagaNotTried, match=said):
        await check_saga(
            BookOnce,
            lambda: trip if world is snapshot_trip else new_trip(),
            world,
            activities=[use_up, close],
        )


async def test_steps_side_by_side_and_in_a_child(check_saga, new_trip: Callable[..., Trip]) -> None:
    """Each is one by its place and number; people do their part, and a tuple gives several arguments."""

    async def agree(handle: WorkflowHandle[Any, Any]) -> None:
        await handle.signal(BookTogether.agree)

    check = await check_saga(
        *(BookTogether, lambda: (new_trip(), ["one", "two"]), lambda made: snapshot_trip(made[0])),
        workflows=[BookOne],
        activities=ACTIVITIES,
        people=agree,
        faults=[Fault.FAILS, Fault.KILLED],
    )
    assert sorted(check.require().steps) == ["BookOne/make", "close", "make", "make#2"]
    assert len(check.points) == 8


async def test_simulated_worker_kill_matches_real_kill(
    check_saga, temporal: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The saga ends as the check says, which kills no process."""
    monkeypatch.setenv("VENDOR", str(tmp_path / "vendor.sqlite"))
    check = await check_saga(
        by_hand.PlaceOrder,
        lambda: by_hand.Order(uuid.uuid4().hex),
        lambda order: vendor.stands(order.id),
        activities=by_hand.ACTIVITIES,
        faults=[Fault.KILLED],
    )
    assert [point.found for point in check.points] == [RunVerdict.DONE] * 4
    order, queue = by_hand.Order(uuid.uuid4().hex), f"killed-{uuid.uuid4()}"
    program = [sys.executable, "-m", "tests.rescind.testing.orders.worker", temporal, queue]
    handle = await (await Client.connect(temporal)).start_workflow(
        by_hand.PlaceOrder.run, order, id=queue, task_queue=queue
    )
    for step in check.steps:
        killed = await asyncio.create_subprocess_exec(*program, step)
        assert await killed.wait() == -signal.SIGKILL
    last = await asyncio.create_subprocess_exec(*program)
    try:
        await handle.result()
    finally:
        last.terminate()
        await last.wait()
    assert vendor.stands(order.id) == ["stock", "payment", "courier", "mail"]
