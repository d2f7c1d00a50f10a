"""With local services, a step's module finds none of the shell's accounts when `worker.py` imports it."""

import json
from pathlib import Path

import pytest

from embedded import Description
from embedded.environment import addresses
from tests.support.forked import read_until
from tests.support.own_worker import OWN_ACCOUNTS, start_own_worker

# `activities.settings` is where a user would add a constant, so nothing may have imported it yet.
STEP = """
import json, os, sys
print(json.dumps({"settings": dict(os.environ), "modules": list(sys.modules)}), flush=True)
os._exit(0)
"""


@pytest.mark.parametrize("flags", [(), ("--embedded",)])
def test_first_import_of_the_worker_sees_only_local_settings(
    flags: tuple[str, ...], stack: Description, tmp_path: Path
) -> None:
    with start_own_worker(tmp_path, STEP, "worker.py", *flags, f"--directory={stack.directory}") as worker:
        output, _ = worker.communicate()
    seen = json.loads(output.splitlines()[-1])
    local = addresses(stack) | {"STRIPE_API_KEY": "placeholder.invalid"}
    assert [seen["settings"].get(name) for name in OWN_ACCOUNTS] == [local[name] for name in OWN_ACCOUNTS]
    assert {"activities", "workflows"} & set(seen["modules"]) == set()
    assert "WARNING" not in output


@pytest.mark.usefixtures("idle_application")
def test_placeholder_is_removed_after_the_imports(stack: Description, tmp_path: Path) -> None:
    step = """
import os, command_line.worker_app as app
print("on import", os.environ["STRIPE_API_KEY"])
app.ignore_personal_accounts = lambda: print("afterwards", os.environ.get("STRIPE_API_KEY"))
"""
    command = ("worker.py", "--embedded", f"--directory={stack.directory}")
    with start_own_worker(tmp_path, step, *command) as worker:
        output = read_until(worker, "polls the task queue")
    assert {"on import placeholder.invalid", "afterwards None"} <= set(output.splitlines())
    assert "WARNING" not in output
