"""The root programs keep their released names out of sight, and `starter.py` starts quickly."""

import re
import subprocess
import sys

import pytest

import starter
from tests.support.forked import ROOT

ALLOWED_LINES = re.compile(
    r'version: Accepted and ignored|version: int = 2|workflow.patched\("input-as-on-the-command-line"\)'
)
"""A field that clients may still send, and the record that a run has rejected its input."""


def test_starter_has_no_attribute_that_it_never_had() -> None:
    assert not hasattr(starter, "missing")


def test_starter_on_import_loads_no_workflow_or_tool() -> None:
    code = "import sys, starter; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert {"activities", "workflows", "boto3", "stripe"} & set(done.stdout.split()) == set()


@pytest.mark.parametrize(
    "pattern",
    [
        "worker.py",
        "starter.py",
        "workflows/*.py",
        "activities/catalogue.py",
        "activities/airline_seats.py",
    ],
)
def test_files_that_newcomers_read_have_no_release_history(pattern: str) -> None:
    files = list(ROOT.glob(pattern))
    assert files
    for file in files:
        source = ALLOWED_LINES.sub("", file.read_text())
        assert re.findall(r"\bversion\b|\b0\.\d\.\d|release|_old_|patched|CATALOGUE", source) == []
