"""The command whose model works step by step: what it shows, how it ends, and what it refuses."""

import signal
import threading
import time
import uuid
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from embedded.scripted_model import Held, Scripted, Words, calls, scripted_model
from tests.rescind.cli.program import Program


@pytest.fixture(scope="module")
def model() -> Iterator[Scripted]:
    """A model, whose answers each test writes."""
    with scripted_model() as running:
        yield running


def make(name: str) -> tuple[str, dict[str, Any]]:
    """A call that makes a thing in the program's world."""
    return "toy-make_thing", {"world": "toy", "name": name, "padding": None}


@pytest.mark.release
def test_it_works_towards_a_goal(program: Program, model: Scripted, workflow_id: str) -> None:
    """Each step is in the table, with what was taken back on the way; the model's last words come last, exit code 0."""
    kept, other = (f"{name}-{uuid.uuid4().hex[:8]}" for name in ("kept", "other"))
    model.answers = [
        calls(make(kept)),
        calls(("savepoint", {})),
        calls(make(other)),
        calls(make("refused")),
        calls(("undo_to", {"savepoint": "savepoint-1"})),
        calls(("finish", {"summary": "One is there.\x1b[2K"})),
    ]
    words = ("make things", "--steps", "--workflow-id", workflow_id, "--task-queue", program.task_queue)
    done = program.run("agent", *words, **model.environment())
    assert done.code == 0, done
    assert f"name={kept}" in done.out
    assert r"openai-chat:scripted says: One is there.\u001b[2K" in done.out
    shown = program.run("show", workflow_id).out
    assert "undone" in next(line for line in shown.splitlines() if other in line)


@pytest.mark.release
def test_it_gives_up(program: Program, model: Scripted, workflow_id: str) -> None:
    """Everything is taken back; the exit code is 1, and the model's reason is told."""
    model.answers = [calls(make(f"a-{uuid.uuid4().hex[:8]}")), calls(("give_up", {"reason": "it rains"}))]
    words = ("make things", "--steps", "--workflow-id", workflow_id, "--task-queue", program.task_queue)
    undone = program.run("agent", *words, **model.environment())
    assert (undone.code, "the agent has given up: it rains" in undone.out) == (1, True), undone


def test_with_options_of_a_plan(unattended: Program, model: Scripted) -> None:
    """It is said that there is no plan to show or to keep, before anybody is asked."""
    model.asked = []
    refused = unattended.run("agent", "make things", "--steps", "--dry-run", **model.environment())
    assert (refused.code, "--steps creates no plan" in refused.err) == (2, True), refused
    assert model.asked == []


@pytest.mark.release
def test_ctrl_c_exits_130_and_saga_is_undone(program: Program, model: Scripted, workflow_id: str) -> None:
    """The command ends with 130; nobody asks the model any more, so that all is taken back, as it has said."""
    model.asked, free = [], threading.Event()
    model.answers = [calls(make(f"a-{uuid.uuid4().hex[:8]}")), Held(Words("done"), free)]
    asking = replace(program, environment={**program.environment, **model.environment()})
    words = ("make things", "--steps", "--workflow-id", workflow_id, "--task-queue", program.task_queue)
    process = asking.start("agent", *words)
    while len(model.asked) < 2:
        assert process.poll() is None, process.communicate()
        time.sleep(0.05)
    process.send_signal(signal.SIGINT)
    shown, _ = process.communicate(timeout=60)
    free.set()
    assert (process.returncode, "will be undone in 30 seconds" in shown) == (130, True), shown
    watched = program.run("watch", workflow_id)
    assert (watched.code, "undone: all applied steps" in watched.out) == (1, True), watched
