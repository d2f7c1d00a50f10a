"""The command whose plan goes on after a failure: what it shows, what people are asked, and which processes may die."""

from __future__ import annotations

import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest

from embedded.scripted_model import HANG, Held, Scripted, scripted_model
from tests.rescind.cli.program import Program
from tests.rescind.cli.test_agent import at_a_terminal
from tests.rescind.planner.conftest import make

pytestmark = pytest.mark.release


def fails() -> dict[str, Any]:
    """A plan that makes a thing of its own, and fails at its second step."""
    thing = {"world": "toy", "name": f"before-{uuid.uuid4().hex[:8]}"}
    return {"steps": [make("before") | {"arguments": thing}, make("refused", "before")]}


@pytest.fixture(scope="module")
def one_model() -> Iterator[Scripted]:
    """The scripted model's server."""
    with scripted_model() as running:
        yield running


@pytest.fixture
def model(one_model: Scripted) -> Scripted:
    """A model, whose answers each test writes."""
    one_model.answers, one_model.asked = [], []
    return one_model


def words(program: Program, workflow_id: str, *more: str) -> tuple[str, ...]:
    queue = ("--task-queue", program.task_queue)
    return ("agent", "make things", "--workflow-id", workflow_id, *queue, "--continuations", "1", *more)


def until(condition: Callable[[], bool], process: subprocess.Popen[str]) -> None:
    while not condition():
        assert process.poll() is None, process.communicate()
        time.sleep(0.05)


def test_it_goes_on(program: Program, model: Scripted, workflow_id: str) -> None:
    """With --yes nobody is asked: the steps go on where the first part has failed, and all of it is done."""
    model.answers = [fails(), {"steps": [make("instead")]}]
    done = program.run(*words(program, workflow_id, "--yes"), **model.environment())
    assert (done.code, "done: committed" in done.out) == (0, True), done
    assert "plan.go_on" in done.out
    assert "after=refused" in done.out
    assert "then=instead" in done.out


def test_it_never_goes_on(program: Program, model: Scripted, workflow_id: str) -> None:
    """All is undone with exit code 1; the first error is told, and below it why it did not go on."""
    model.answers = [fails()] + [{"steps": [make("before")]}] * 4
    undone = program.run(*words(program, workflow_id, "--yes"), **model.environment())
    assert (undone.code, len(model.asked)) == (1, 5), undone
    assert "refused#1 failed: refused is not allowed" in undone.out
    assert "the model produced no valid plan in 4 attempts" in " ".join(undone.out.split())


def test_revised_plan_is_listed_in_approvals_and_commits_once_approved(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    """`approvals` shows the whole of it, `approve` lets it go on, and the command that follows sees it through."""
    model.answers = [fails(), {"steps": [make(f"agreed-{uuid.uuid4().hex[:8]}")]}]
    with ThreadPoolExecutor(1) as beside:
        following = beside.submit(
            at_a_terminal, program, words(program, workflow_id), model.environment(), "y\n"
        )
        while workflow_id not in (waiting := program.run("approvals").out):
            assert not following.done(), following.result()
            time.sleep(1)
        agreed = program.run("approve", workflow_id, "--note", "fine")
        code, shown = following.result(60)
    assert (agreed.code, code, "done: committed" in shown) == (0, 0, True), (agreed, shown)
    of_this = waiting[waiting.index(workflow_id) :]
    for said in (
        "then=agreed-",
        "    agreed-",
        '"world": "toy"',
        "undo: unmake_thing",
        "if it fails: undo before",
    ):
        assert said in of_this, of_this


def test_worker_crash_during_replanning_resumes_without_repeating_steps(
    unattended: Program, model: Scripted, workflow_id: str
) -> None:
    """The next worker goes on from the same place, with the answer, and nothing is done twice."""
    program = replace(unattended, task_queue=f"toy-{uuid.uuid4()}")
    free = threading.Event()
    model.answers = [fails(), Held({"steps": [make("instead")]}, free)]
    asking = replace(program, environment={**program.environment, **model.environment()})
    with program.worker({"make refused": ["refuse"]}) as first:
        process = asking.start(*words(program, workflow_id, "--yes"))
        until(lambda: len(model.asked) == 2, process)
        first.kill()
        first.wait()
    free.set()
    with program.worker():
        shown, _ = process.communicate(timeout=80)
    assert (process.returncode, "done: committed" in shown) == (0, True), shown
    assert len(model.asked) == 2
    assert "before#2" not in shown


def test_command_crash_during_replanning_undoes_saga_with_reason(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    """Nobody has the key any more: all is undone, and whoever watches is told why."""
    model.answers = [fails(), HANG]
    asking = replace(program, environment={**program.environment, **model.environment()})
    process = asking.start(*words(program, workflow_id, "--yes"))
    until(lambda: len(model.asked) == 2, process)
    process.kill()
    process.communicate()
    undone = program.run("watch", workflow_id)
    assert undone.code == 1, undone
    assert "refused#1 failed: refused is not allowed" in undone.out
    assert "no worker picked up the model request within 20 seconds" in " ".join(undone.out.split())
