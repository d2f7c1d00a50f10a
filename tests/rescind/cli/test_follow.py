"""Start and follow a saga: what is said, and the exit code, for each way in which it can end."""

import asyncio
import re
import signal
from dataclasses import replace

import pytest
from temporalio.client import Client, WorkflowExecutionStatus

from rescind import RecordState, StepReport
from rescind._operator._pollers import find_unpolled_task_types, recheck_unpolled_task_types
from rescind.cli._watch import sort_by_last_event
from tests.docs.errors.sockets import get_refused_address
from tests.rescind.cli.program import Program
from tests.rescind.conftest import NewWorker
from tests.support.forked import read_until


def test_successful_saga_shows_steps_and_exits_0(program: Program, workflow_id: str) -> None:
    """A saga that succeeds shows its steps and ends with 0."""
    ran = program.make(f"a-{workflow_id}", f"b-{workflow_id}", workflow_id=workflow_id)
    assert ran.code == 0, ran
    assert "done: all steps are applied" in ran.out
    assert "make_thing#2" in ran.out
    assert ran.err == ""


def test_undone_saga_shows_error_and_grades_and_exits_1(program: Program, workflow_id: str) -> None:
    """A saga that fails ends with 1, and names the first error and how well each step was restored."""
    ran = program.make(f"a-{workflow_id}", "refused", workflow_id=workflow_id)
    assert ran.code == 1, ran
    assert "make_thing#2 failed: refused is not allowed" in ran.out
    assert re.search(r"↶ +make_thing#1 +undone ", ran.out)


def test_incomplete_undo_shows_remaining_step_and_exits_3(program: Program, workflow_id: str) -> None:
    """A saga that can't take back a step ends with 3 and says what is left."""
    ran = program.make("theirs", "refused", workflow_id=workflow_id)
    assert ran.code == 3, ran
    assert "NOT FULLY UNDONE" in ran.out
    assert "theirs is somebody else's now" in ran.out


@pytest.mark.parametrize("name", ["TEMPORAL_ADDRESS", "TEMPORAL_NAMESPACE"])
def test_unreachable_server_or_namespace_is_named_and_exits_4(
    unattended: Program, workflow_id: str, name: str
) -> None:
    value = get_refused_address() if name == "TEMPORAL_ADDRESS" else "nowhere"
    ran = unattended.with_settings(**{name: value}).make("a", workflow_id=workflow_id)
    assert (ran.code, value in ran.err, "Nothing was started" in ran.err) == (4, True, True), ran


@pytest.mark.usefixtures("no_wait_for_worker")
async def test_task_queue_without_worker_exits_4_and_starts_nothing(
    unattended: Program, workflow_id: str, client: Client
) -> None:
    """On a queue that nobody polls it ends with 4, and nothing was started."""
    ran = unattended.make("a", workflow_id=workflow_id)
    assert ran.code == 4, ran
    assert unattended.task_queue in ran.err
    assert "Nothing was started" in ran.err
    assert [each.id async for each in client.list_workflows(f"WorkflowId = '{workflow_id}'")] == []


async def test_worker_that_is_starting_is_waited_for(
    client: Client, task_queue: str, new_worker: NewWorker
) -> None:
    waiting = asyncio.create_task(recheck_unpolled_task_types(client, task_queue))
    assert await find_unpolled_task_types(client, task_queue)
    async with new_worker():
        assert await waiting == []


async def test_saga_that_no_worker_picks_up_exits_4_and_is_said_to_have_started(
    unattended: Program, workflow_id: str, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server still lists a worker that was just killed."""
    lonely = replace(unattended, task_queue=workflow_id)
    with lonely.worker():
        assert await recheck_unpolled_task_types(client, lonely.task_queue) == []
    monkeypatch.setattr("rescind.cli._watch.PICKUP_TIMEOUT_SECONDS", 1)
    ran = lonely.make("a", workflow_id=workflow_id)
    assert ran.code == 4, ran
    assert f"{workflow_id} was started, but no worker picked it up" in ran.err


@pytest.mark.trial
async def test_killed_worker_is_reported_and_saga_ends_with_the_next(
    unattended: Program, workflow_id: str, client: Client
) -> None:
    lonely = replace(unattended, task_queue=workflow_id)
    with lonely.worker() as worker, lonely.making("a", "b", workflow_id=workflow_id, wait=1) as making:
        read_until(making, "applied")
        worker.kill()
        read_until(making, "no worker")
        await client.get_workflow_handle(workflow_id).signal("go")
        with lonely.worker():
            rest, _ = making.communicate()
    assert making.returncode == 0, rest


async def test_ctrl_c_and_second_start_leave_saga_running_and_watch_reports_its_end(
    program: Program, workflow_id: str, client: Client
) -> None:
    with program.making(workflow_id, workflow_id=workflow_id, wait=1) as making:
        read_until(making, "applied")
        making.send_signal(signal.SIGINT)
        said, _ = making.communicate()
    assert (making.returncode, f"toy watch {workflow_id}" in said) == (130, True), said
    second = program.make("a", workflow_id=workflow_id)
    assert (second.code, "is already running" in second.err) == (2, True), second
    handle = client.get_workflow_handle(workflow_id)
    assert (await handle.describe()).status is WorkflowExecutionStatus.RUNNING
    await handle.cancel()
    watched = program.run("watch", workflow_id)
    assert watched.code == 1, watched
    assert "undone: cancelled; all applied steps were rolled back" in watched.out
    assert re.search(r"↶ +make_thing#1 +undone ", watched.out)


async def test_terminated_saga_with_applied_step_exits_3(
    program: Program, workflow_id: str, client: Client
) -> None:
    """A saga that was terminated with a step that stands is not clean."""
    with program.making(workflow_id, workflow_id=workflow_id, wait=1) as making:
        read_until(making, "applied")
        await client.get_workflow_handle(workflow_id).terminate()
        said, _ = making.communicate()
    assert making.returncode == 3, said
    assert "NOT FULLY UNDONE" in said
    assert "- make_thing#1: applied\n  call: toy.make_thing" in said


@pytest.mark.parametrize(
    ("states", "order"),
    [
        ("undone undone absent", [2, 1, 0]),
        ("applied undoing undone in_doubt", [0, 3, 2, 1]),
        ("applied undone undone absent applied intended", [0, 3, 2, 1, 4, 5]),
    ],
)
def test_progress_lines_of_one_poll_are_in_order_of_events(states: str, order: list[int]) -> None:
    steps = [
        StepReport(step=str(number), tool="", summary="", state=RecordState(state))
        for number, state in enumerate(states.split())
    ]
    assert [int(step.step) for step in sort_by_last_event(steps)] == order
