"""A command that only reads imports a small part of the engine, and prints what it prints with all of it."""

import json
import os
import subprocess
import sys

import pytest

from rescind.cli._app import app
from tests.support.commands import invoke
from tests.support.forked import read_until


@pytest.fixture(scope="module")
def sagas(program):
    """The IDs of a saga that is stuck and of one that waits for approval."""
    stuck, waiting = f"{program.task_queue}-stuck", f"{program.task_queue}-waiting"
    assert program.make("theirs", "refused", workflow_id=stuck).code == 3
    with program.making("a", workflow_id=waiting, tell="hello") as making:
        read_until(making, "waits for approval until")
        yield {"stuck": stuck, "waiting": waiting}


def run_in_new_process(program, words):
    command = [sys.executable, "-X", "importtime", "-m", "rescind", *words]
    done = subprocess.run(
        command, env=os.environ | program.environment, capture_output=True, text=True, check=False
    )
    return done, {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}


@pytest.mark.parametrize(
    "command",
    ["list", "show {stuck}", "show {waiting}", "events {stuck}", "unresolved", "approvals", "locks"],
)
def test_command_loads_no_worker(program, sagas, command):
    words = command.format(**sagas).split()
    done, loaded = run_in_new_process(program, words)
    assert done.returncode == invoke(app, *words, environment=program.environment).code == 0, done.stderr
    assert "rescind.cli._app" in loaded
    assert loaded.isdisjoint(
        {"rescind._core.plugin._plugin", "rescind._core.worker.runtime._runtime", "rescind.plans._executor"}
    )


def test_json_is_the_same_as_with_eager_imports(program, sagas):
    words = ["show", sagas["stuck"], "--json"]
    lazy = json.loads(run_in_new_process(program, words)[0].stdout)
    eager = json.loads(invoke(app, *words, environment=program.environment).out)
    assert (lazy["status"], lazy["steps"]) == ("needs_a_person", eager["steps"])
