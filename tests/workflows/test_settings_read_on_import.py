"""With local services, a step's module finds none of the shell's accounts when `worker.py` imports it."""

import json
from pathlib import Path

import pytest

from embedded import Description
from embedded.environment import addresses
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
    local = addresses(stack)
    assert [seen["settings"].get(name) for name in OWN_ACCOUNTS] == [local.get(name) for name in OWN_ACCOUNTS]
    assert {"activities", "workflows"} & set(seen["modules"]) == set()
    assert "WARNING" not in output
