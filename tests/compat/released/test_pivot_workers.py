"""A saga past its pivot survives killed workers, and a worker of 0.5.0 or 0.6.0 undoes none of it."""

import asyncio
import os
from contextlib import AbstractAsyncContextManager

import pytest

from rescind.ledger import Ledger
from tests.compat.released.compare import FOLDER
from tests.compat.released.test_rolling_upgrade import (
    DECISION,
    STATUS,
    Depot,
    decline_last_step,
    depot,
    server,
)
from tests.compat.released.workers import QUEUE, run_worker
from tests.rescind.sagas import event_name, eventually, until
from tests.support.forked import ROOT, run

__all__ = ["depot", "server"]

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

LATER_KINDS, SLOW_KINDS = ("keyed", "second", "continued"), ("pending", "trailing")
CHARGED, UNDONE = ["pack", "charge"], ["pack", "charge", "refund", "unpack"]


async def call_again(depot: Depot, name: str) -> None:
    (depot.folder / f"{name}.declined").unlink()
    await depot.client.get_workflow_handle(name).execute_update("approve", DECISION)
    await depot.client.get_workflow_handle(name).result()
    assert depot.read_log(name)[::2] == ["pack", "charge", "pack"]


@pytest.mark.parametrize("old_release", ["0.5.0"])
async def test_workers_are_killed_during_the_pivot_and_during_a_wait(depot: Depot) -> None:
    (held := depot.folder / "killed.held").touch()
    async with depot.worker("new", INSTALL="1"):
        await depot.client.start_workflow("Deliver", {"pivot": "charge"}, id="killed", task_queue=QUEUE)
        await eventually(lambda: bool(held.read_text()))
    held.unlink()
    async with depot.worker("new"):
        await decline_last_step(depot, "killed")
    async with depot.worker("new"):
        await call_again(depot, "killed")
    await depot.assert_consistent()


@pytest.mark.parametrize("old_release", ["0.5.0"])
async def test_failed_step_waits_for_an_operator_whichever_release_gets_its_activities(depot: Depot) -> None:
    async def deliver(name: str) -> None:
        await depot.client.start_workflow("Deliver", {"pivot": "charge"}, id=name, task_queue=QUEUE)
        await decline_last_step(depot, name)
        await call_again(depot, name)

    async with depot.worker("new", INSTALL="1"), depot.worker("old", NO_WORKFLOWS="1"):
        await asyncio.gather(*(deliver(f"shared-{number}") for number in range(4)))
    await depot.assert_consistent()


@pytest.mark.parametrize("old_release", ["0.5.0"])
async def test_old_sweeper_undoes_nothing_past_a_pivot(depot: Depot) -> None:
    async def has_stalled() -> bool:
        await depot.sweep()
        return depot.query(STATUS) == ["stalled"]

    async with depot.worker("new", INSTALL="1"):
        await depot.start("terminate", pivot="charge")
    await depot.end("terminate")
    async with depot.worker("old"):
        await depot.sweep()
        async for undo in depot.client.list_workflows("WorkflowType = 'rescind.UndoSaga'"):
            await asyncio.gather(depot.client.get_workflow_handle(undo.id).result(), return_exceptions=True)
    assert depot.query("select state from rescind.saga") == ["open"]
    async with depot.worker("new"):
        await until(has_stalled)
        assert depot.read_log("terminate")[::2] == ["pack", "charge"]
        undone = await asyncio.to_thread(
            run, ["-m", "rescind", "undo", "terminate", "--yes"], os.environ | depot.environment
        )
        assert (undone.code, depot.read_log("terminate")[4::2]) == (0, ["refund", "unpack"])


def run_courier(depot: Depot, release: str, **variables: str) -> AbstractAsyncContextManager[None]:
    source = {"new": ROOT, "old": FOLDER / f"rescind-{depot.old_release}.zip"}[release]
    return run_worker(
        "courier.py", QUEUE, {**depot.environment, **variables, "RELEASE": release}, source, depot.folder
    )


async def start_courier(depot: Depot, name: str) -> None:
    """Return once the workflow sleeps, has started the reconciliation of its pending charge, or has completed."""
    await depot.client.start_workflow("Deliver", {}, id=name, task_queue=QUEUE)
    wait = "child_workflow_execution_started" if name.startswith(SLOW_KINDS) else "timer_started"

    async def is_idle() -> bool:
        events = (await depot.client.get_workflow_handle(name).fetch_history()).events
        assert not events[-1].HasField("workflow_execution_failed_event_attributes"), events[-1]
        return any(
            event.HasField(f"{kind}_event_attributes")
            for event in events
            for kind in (wait, "workflow_execution_completed")
        )

    await until(is_idle, within=120)


def assert_calls(depot: Depot, names: list[str], calls: list[str]) -> None:
    assert {name: depot.read_log(name)[::2] for name in names} == dict.fromkeys(names, calls)


@pytest.mark.parametrize("old_release", ["0.6.0"])
async def test_old_worker_and_sweeper_undo_nothing_past_a_keyed_later_or_pending_pivot(depot: Depot) -> None:
    """The control has no pivot, so its undo shows that the old sweeper is at work."""
    stopped = [
        f"{kind}-{ending}" for kind in (*LATER_KINDS, *SLOW_KINDS) for ending in ("terminate", "cancel")
    ]
    names, control = [*stopped, *(f"{kind}-abandon" for kind in LATER_KINDS)], "control-terminate"
    open_sagas = "select substr(id, strpos(id, '/') + 1) from rescind.saga where state = 'open'"

    async def has_handled_cancellations() -> bool:
        for name in stopped[1::2]:
            events = (await depot.client.get_workflow_handle(name).fetch_history()).events
            kinds = " ".join(map(event_name, events)).partition("workflow_execution_cancel_requested")[2]
            if "workflow_task_failed" not in kinds and "workflow_task_completed" not in kinds:
                return False
        return True

    async def have_stopped() -> bool:
        await depot.sweep()
        async with Ledger(depot.environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
            ids = depot.query("select id from rescind.saga where state = 'open'")
            return all([(await ledger.show(each)).has_stopped for each in ids])

    async with run_courier(depot, "new", INSTALL="1"):
        await asyncio.gather(*(start_courier(depot, name) for name in (*names, control)))
    for name in (*stopped, control):
        await getattr(depot.client.get_workflow_handle(name), name.partition("-")[2])()
    async with run_courier(depot, "old"):
        await until(has_handled_cancellations, within=120)
        await depot.sweep_until_undone(control)
        await depot.sweep()
    assert depot.read_log(control)[4:] == ["refund", "old", "unpack", "old"]
    assert_calls(depot, names, CHARGED)
    assert len(depot.query(open_sagas)) == len(names)

    async with run_courier(depot, "new"):
        await until(have_stopped, within=180)
        assert_calls(depot, names, CHARGED)
        for saga in depot.query(open_sagas):
            undone = await asyncio.to_thread(
                run, ["-m", "rescind", "undo", saga, "--yes"], os.environ | depot.environment
            )
            assert undone.code == 0, undone
    assert_calls(depot, names, UNDONE)
    await depot.assert_consistent()


@pytest.mark.parametrize("old_release", ["0.6.0"])
async def test_later_pivots_commit_beside_an_old_worker_and_pending_ones_once_it_has_left(
    depot: Depot,
) -> None:
    """The slow charges start first: one whose first lookup runs on 0.6.0 needs an operator, as on that release."""
    later, slow = ([f"{kind}-commit" for kind in kinds] for kinds in (LATER_KINDS, SLOW_KINDS))
    names = [*later, *slow]
    async with run_courier(depot, "new", INSTALL="1"):
        await asyncio.gather(*(start_courier(depot, name) for name in slow))
        async with run_courier(depot, "old", NO_WORKFLOWS="1"):
            await asyncio.gather(*(start_courier(depot, name) for name in later))
            await depot.sweep()
        for name in slow:
            assert (await depot.client.get_workflow_handle(name).describe()).close_time is None
            (depot.folder / f"{name}.paid").touch()
        async with asyncio.timeout(240):
            await asyncio.gather(*(depot.client.get_workflow_handle(name).result() for name in names))
    assert_calls(depot, names, CHARGED)
    await depot.assert_consistent()
