"""`starter.py` starts quickly, although it keeps its released names."""

import subprocess
import sys

import starter
from tests.support.forked import ROOT


def test_starter_has_no_attribute_that_it_never_had() -> None:
    assert not hasattr(starter, "missing")


def test_starter_on_import_loads_no_workflow_or_tool() -> None:
    code = "import sys, starter; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert {"activities", "workflows", "boto3", "stripe"} & set(done.stdout.split()) == set()
