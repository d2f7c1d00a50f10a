"""The rows of the runbook's table "Temporal's own commands", run with the real CLI, and a program's `retry`."""

import asyncio
from dataclasses import replace
from datetime import timedelta
from types import MappingProxyType

import pytest
from temporalio import activity
from temporalio.client import Client, WithStartWorkflowOperation, WorkflowUpdateFailedError
from temporalio.common import WorkflowIDConflictPolicy

from rescind import RescindPlugin, SagaState, undoable
from rescind.evidence import NothingHappened
from rescind.ledger import Ledger, install
from rescind.recovery import Sweeping, undo_id
from rescind_dev import DevServers, settings
from tests.rescind.adapters.steps import app
from tests.rescind.alerts.pager import Pager
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.conftest import get_saga, look_once
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    FINAL_COMMIT,
    WAIT,
    WORKER,
    finish,
    get_outcome,
    resume,
    saga,
    start,
    step,
)
from tests.rescind.sagas import eventually, get_undone_things, until, until_called
from tests.rescind.toy_world import TOOLS, wait_for_release
from tests.support.stack_fixture import ExclusivePorts

pytestmark = pytest.mark.ci

PAGER = Pager()
IMPATIENT = Sweeping(no_progress_after=timedelta(milliseconds=1))
STEPS = {"tool": step, "undoable": lambda name: ["call", name]}

task_queue = define_task_queue(**WORKER, max_heartbeat_throttle_interval=timedelta(milliseconds=100))


class PausingServers(ExclusivePorts, DevServers):
    """Enables `temporal workflow pause`. The pause of an activity needs no setting."""

    wanted = MappingProxyType({})  # leaves Temporal's default port free

    def _prepare_temporal(self, *arguments):
        self.temporal = program = super()._prepare_temporal(*arguments)
        options = [
            "frontend.WorkflowPauseEnabled=true",
            'history.timerProcessorMaxTimeShift="10ms"',
        ]
        return replace(
            program, command=[*program.command, *(f"--dynamic-config-value={each}" for each in options)]
        )


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with PausingServers(tmp_path_factory.mktemp("servers"), ui_port=0) as started:
        yield started


@pytest.fixture(scope="module")
async def ledger(servers):
    dsn = settings(servers.description)["RESCIND_LEDGER_ADMIN_DSN"]
    install(dsn)
    async with Ledger(dsn, connections=2) as opened:
        yield opened


@pytest.fixture(scope="module")
async def client(servers, ledger):
    found = settings(servers.description)
    plugin = RescindPlugin(TOOLS, ledger=found["RESCIND_LEDGER_ADMIN_DSN"], sweeping=None, alerts=[PAGER])
    return await Client.connect(found["TEMPORAL_ADDRESS"], plugins=[plugin])


@pytest.fixture
def temporal(servers):
    """Runs a command of Temporal's CLI on a workflow."""

    async def run(command, handle, *options):
        process = await asyncio.create_subprocess_exec(
            servers.temporal.command[0],
            *command.split(),
            *("--address", settings(servers.description)["TEMPORAL_ADDRESS"]),
            *("--workflow-id", handle.id, *options),
            env=servers.temporal.environment,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output, _ = await process.communicate()
        assert process.returncode == 0, output

    return run


async def sweep(sagas, handle):
    """Run a sweep and the undo that it starts, if any. Return whether it started one."""
    is_undoing = get_saga(handle) in (await look_once(sagas.client, handle.id, Sweeping())).undoing
    if is_undoing:
        await sagas.client.get_workflow_handle(undo_id(get_saga(handle))).result()
    return is_undoing


def list_alerts(handle):
    """Return the kinds of the findings about the saga, and "steps" if it has an alert without findings."""
    kinds, name = set(), get_saga(handle)
    for alert in PAGER.alerts:
        keys = [each.key for each in alert.questions] or ["steps"]
        kinds |= {key.partition("/")[0] for key in keys if alert.number and name in (alert.saga or key)}
    return kinds


async def start_and_wait(sagas, world, *script, **options):
    """Start a saga, and return once its block waits after the script."""
    handle = await start(sagas, world, saga(*script, WAIT, step("z"), COMMIT, **options))

    async def has_run_script():
        report = await handle.query("rescind_report")
        return [each["state"] for each in report["steps"]] == ["applied"] * len(script)

    await until(has_run_script)
    return handle


async def until_retry_is_pending(handle):
    async def is_pending():
        activities = (await handle.describe()).raw_description.pending_activities
        return any(each.attempt > 1 for each in activities)

    await until(is_pending)


@pytest.mark.parametrize(
    ("command", "outcome", "is_swept"),
    [("cancel", "CancelledError", False), ("terminate", "TerminatedError", True)],
)
async def test_stop_before_a_pivot_undoes_the_saga(sagas, world, temporal, command, outcome, is_swept):
    handle = await start_and_wait(sagas, world, step("a"), step("b"), pivot="add_scripted_thing")

    await temporal(f"workflow {command}", handle)

    assert (await get_outcome(handle), bool(world.things)) == (outcome, is_swept)
    assert await sweep(sagas, handle) == is_swept
    assert (world.things, get_undone_things(world), list_alerts(handle)) == ({}, ["b", "a"], set())


@pytest.mark.parametrize(
    ("command", "outcome"), [("cancel", "UndoIncomplete"), ("terminate", "TerminatedError")]
)
async def test_stop_past_a_pivot_undoes_nothing_and_alerts(sagas, world, temporal, command, outcome):
    handle = await start_and_wait(sagas, world, step("a"), ["call", "b"], pivot="add_scripted_thing")

    await temporal(f"workflow {command}", handle)

    assert await get_outcome(handle) == outcome
    assert not await sweep(sagas, handle)
    await eventually(lambda: bool(list_alerts(handle)))
    assert (list(world.things), list_alerts(handle)) == (["a", "b"], {"unfinished"})


@pytest.mark.parametrize(
    ("command", "outcome"), [("cancel", "CancelledError"), ("terminate", "TerminatedError")]
)
@pytest.mark.parametrize(
    ("commit", "kept"), [(FINAL_COMMIT, ["a"]), (COMMIT, [])], ids=["final", "not final"]
)
async def test_stop_after_a_commit_keeps_the_effects_only_if_it_is_final(
    sagas, world, temporal, command, outcome, commit, kept
):
    handle = await start(sagas, world, saga(step("a"), commit), ["log", "committed"], WAIT)
    await until_called(world, "committed")

    await temporal(f"workflow {command}", handle)

    assert await get_outcome(handle) == outcome
    await sweep(sagas, handle)
    assert list(world.things) == kept
    if kept:
        assert ((await sagas.view(handle)).state, list_alerts(handle)) == (SagaState.COMMITTED, set())


@pytest.mark.parametrize("kind", STEPS)
async def test_reset_of_a_running_saga_calls_no_step_again(sagas, world, temporal, kind):
    handle = await start_and_wait(sagas, world, STEPS[kind]("a"), STEPS[kind]("b"))

    await temporal("workflow reset", handle, "--type", "FirstWorkflowTask", "--reason", "test")

    assert not await sweep(sagas, handle)
    assert await finish(sagas.client.get_workflow_handle(handle.id)) == []
    assert [call for call in world.log if "make" in call] == ["make a", "make b", "make z"]
    assert (list(world.things), list_alerts(handle)) == (["a", "b", "z"], set())


@pytest.mark.parametrize("command", ["cancel", "terminate"])
async def test_reset_of_a_rolled_back_saga_fails_and_calls_nothing(sagas, world, temporal, command):
    handle = await start_and_wait(sagas, world, step("a"), ["call", "b"])
    await temporal(f"workflow {command}", handle)
    await get_outcome(handle)
    await sweep(sagas, handle)
    calls = list(world.log)

    await temporal("workflow reset", handle, "--type", "FirstWorkflowTask", "--reason", "test")

    assert await get_outcome(sagas.client.get_workflow_handle(handle.id)) == "SagaTakenOver"
    assert (world.things, world.log, list_alerts(handle)) == ({}, calls, set())


async def expect_stall(sagas, handle, kind):
    """Sweep until the stall is alerted. No sweep may start an undo."""

    async def is_reported():
        result = await look_once(sagas.client, handle.id, IMPATIENT)
        assert get_saga(handle) not in result.undoing
        return any(get_saga(handle) in finding for finding in result.questions)

    assert (await sweep(sagas, handle), list_alerts(handle)) == (False, set())
    await until(is_reported)
    await eventually(lambda: bool(list_alerts(handle)))
    assert list_alerts(handle) == {kind}


async def test_workflow_pause_between_steps_is_alerted_and_undoes_nothing(sagas, world, temporal):
    handle = await start_and_wait(sagas, world, step("a"))

    await temporal("workflow pause", handle)
    await resume(handle)

    await expect_stall(sagas, handle, "held-up")
    assert list(world.things) == ["a"]
    await temporal("workflow unpause", handle)
    assert await get_outcome(handle) == []
    assert (world.makes, get_undone_things(world)) == ({"a": 1, "z": 1}, [])


@pytest.mark.parametrize("scope", ["workflow", "activity"])
@pytest.mark.parametrize(
    ("call", "kind", "does_fail"),
    [
        ("make b", "tool", False),
        ("make b", "undoable", True),
        ("unmake b", "undoable", False),
        ("unmake b", "tool", True),
    ],
)
async def test_pause_during_an_attempt_is_alerted_and_repeats_no_effect(
    sagas, world, temporal, monkeypatch, scope, kind, does_fail, call
):
    async def wait_and_fail(*args):
        await wait_for_release(*args)
        raise NothingHappened("the provider is away")

    if does_fail:
        monkeypatch.setattr("tests.rescind.toy_world.wait_for_release", wait_and_fail)
    is_undo, world.plan[call] = call == "unmake b", ["held"]
    handle = await start(sagas, world, saga(step("a"), STEPS[kind]("b"), FAIL if is_undo else COMMIT))
    await until_called(world, call)
    [running] = (await handle.describe()).raw_description.pending_activities
    target = ("--activity-id", running.activity_id) if scope == "activity" else ()

    await temporal(f"{scope} pause", handle, *target)
    if does_fail:
        world.release(call)
        if scope == "activity":  # in a paused workflow, the retry can end before anybody sees it pending
            await until_retry_is_pending(handle)

    await expect_stall(sagas, handle, "no-progress" if is_undo else "held-up")
    assert "a" in world.things
    if scope == "activity":  # Temporal can retry an attempt that fails while its workflow is paused
        assert (list(world.things), world.log.count(call)) == (["a", "b"] if is_undo else ["a"], 1)
    world.release(call)
    await eventually(lambda: does_fail or ("b" in world.things) != is_undo)
    if does_fail or scope == "workflow":  # the pause of an activity ends with its successful attempt
        await temporal(f"{scope} unpause", handle, *target)
    assert await get_outcome(handle) == ("SagaUndone" if is_undo else [])
    assert (world.makes, world.log.count(call)) == ({"a": 1, "b": 1}, 1 + does_fail)
    assert list(world.things) == ([] if is_undo else ["a", "b"])


async def test_activity_pause_interrupts_an_attempt_that_heartbeats(sagas, world, temporal, monkeypatch):
    async def heartbeat_forever(*_):
        while True:
            activity.heartbeat()
            await asyncio.sleep(0.05)

    monkeypatch.setattr("tests.rescind.toy_world.wait_for_release", heartbeat_forever)
    world.plan["make b"] = ["held"]
    handle = await start(sagas, world, saga(step("a"), step("b"), COMMIT))
    await until_called(world, "make b")

    await temporal("activity pause", handle, "--activity-id", "b#1")

    await until_retry_is_pending(handle)
    await expect_stall(sagas, handle, "held-up")
    await temporal("activity unpause", handle, "--activity-id", "b#1")
    assert await get_outcome(handle) == []
    assert (world.makes, get_undone_things(world)) == ({"a": 1, "b": 1}, [])


async def test_activity_complete_continues_the_saga_with_its_result_and_alerts(sagas, world, temporal):
    world.plan["make a"] = ["fail"]
    handle = await start(sagas, world, saga(step("a", backoff=600), step("b"), COMMIT))
    await until_retry_is_pending(handle)

    await temporal("activity complete", handle, "--activity-id", "a#1", "--result", '{"name": "by hand"}')

    assert await get_outcome(handle) == []
    await eventually(lambda: bool(list_alerts(handle)))
    assert (world.log.count("make a"), list(world.things)) == (1, ["b"])
    assert (await sagas.states(handle), list_alerts(handle)) == (["applied"] * 2, {"used-completion"})


class Bookings:
    """Its first cancellation removes the booking, and fails before the refund."""

    def __init__(self):
        self.is_booked, self.refunds = False, 0

    @activity.defn
    async def book_hammock(self) -> str:
        self.is_booked = True
        return "room-1"

    async def find_hammock(self) -> str | None:
        return "room-1" if self.is_booked else None

    @activity.defn
    async def cancel_hammock(self, _room: str) -> None:
        if self.is_booked:
            self.is_booked = False
            raise ConnectionError
        self.refunds += 1


undoable(
    Bookings.book_hammock,
    undo=Bookings.cancel_hammock,
    lookup=Bookings.find_hammock,
    idempotent=True,
    lookup_by_key=False,
    creates=True,
)


@pytest.mark.usefixtures("task_queue")
async def test_retry_of_an_unrepeated_undo_needs_update_with_start_and_repeat(servers):
    found, bookings = settings(servers.description), Bookings()
    shop = app.App(found["TEMPORAL_ADDRESS"], "default", found["RESCIND_LEDGER_ADMIN_DSN"])

    async def retry(**fields):
        reconciliation = WithStartWorkflowOperation(  # such a step has no running reconciliation
            "rescind.Reconcile",
            {"saga": get_saga(handle), "task_queue": shop.queue},
            id=f"rescind-reconcile/{get_saga(handle)}",
            task_queue="rescind-operations",
            id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
        )
        decision = {"step": "book_hammock#1", "who": "anna", "note": "not refunded", **fields}
        await shop.client.execute_update_with_start_workflow(
            "retry", decision, start_workflow_operation=reconciliation
        )

    async with shop.serve(bookings.book_hammock, bookings.cancel_hammock, alerts=[PAGER]):
        handle = await shop.start(app.in_saga(lambda: app.call("book_hammock"), fail=True))
        await get_outcome(handle)
        await eventually(lambda: list_alerts(handle) == {"unrepeated-undo"})

        with pytest.raises(WorkflowUpdateFailedError):
            await retry()
        assert bookings.refunds == 0
        await retry(repeat=True)
        assert bookings.refunds == 1
