"""`worker.py` and `starter.py` start quickly and keep their released names."""

import subprocess
import sys

import pytest

import starter
import worker
from tests.support.forked import ROOT

RELEASED_NAMES = {
    worker: "LEDGER_LOGIN WORKFLOWS app run_worker",
    starter: "COMMAND CONFORMANCE_REPORTS DATA_DIRECTORY IRREVERSIBLE_TOOL InputFileOption Provider TaskQueueOption "
    "WorkflowIdOption app book_trip connect_to_server find_local_services fulfil_order get_ledger_dsn provision",
}


@pytest.mark.parametrize("module", RELEASED_NAMES)
def test_names_of_0_3_0_are_importable(module) -> None:
    assert [name for name in RELEASED_NAMES[module].split() if not hasattr(module, name)] == []
    assert not hasattr(module, "missing")


def test_starter_on_import_loads_no_workflow_or_tool() -> None:
    code = "import sys, starter; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert {"activities", "workflows", "boto3", "stripe"} & set(done.stdout.split()) == set()
