"""The test stage of `.ci/run` fails whenever a test fails."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PASSES = "def test_passes(): pass\n"
LEAKS = f"""
import socket
def test_leaks():
    cycle = [socket.socket(socket.AF_UNIX)]
    cycle.append(cycle)
{PASSES}"""
FAILS_ONCE = """
import pathlib
def test_fails_once():
    marker = pathlib.Path("ran")
    is_rerun = marker.exists()
    marker.touch()
    assert is_rerun
"""
MAKEFILE = """
test:
\t.venv/bin/python -m pytest test_quick.py
test-all:
\t.venv/bin/python -m pytest test_slow.py
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("quick", "slow", "is_green"),
    [(PASSES, PASSES, True), (LEAKS, PASSES, False), (PASSES, FAILS_ONCE, False)],
    ids=["passing", "leak", "intermittent"],
)
def test_exit_code(tmp_path, quick, slow, is_green):
    """Both suites run once, and a failure in either fails the run even if it would pass alone."""
    stage = (ROOT / ".ci/run").read_text().partition("\nmake check\n")[2]
    (tmp_path / ".venv").symlink_to(sys.prefix)
    shutil.copy(ROOT / "tests/leftovers.py", tmp_path / "conftest.py")
    (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
    (tmp_path / "Makefile").write_text(MAKEFILE)
    (tmp_path / "test_quick.py").write_text(quick)
    (tmp_path / "test_slow.py").write_text(slow)
    result = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", stage],
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.stdout.count("test session starts") == 2, result.stdout + result.stderr
    assert (result.returncode == 0) is is_green, result.stdout
