"""The order in which pytest's processes get the test files."""

import os
import sys

import pytest

from tests.support.forked import ROOT, start
from tests.support.schedule import HEAVY_SECONDS, read_durations

pytestmark = pytest.mark.ci

CONFTEST = """
from tests.support.schedule import Scheduler

def pytest_xdist_make_scheduler(config, log):
    return Scheduler(config, log, {seconds})
"""
TEST_FILE = """
import os

def test_it():
    with open(os.environ["PYTEST_XDIST_WORKER"] + ".order", "a") as order:
        print(__name__ + ".py", file=order)
"""


def test_heavy_files_run_on_two_processes_and_each_process_takes_the_longest_first(tmp_path):
    heavy = {f"test_heavy_{n}.py": HEAVY_SECONDS + n for n in range(8)}
    seconds = heavy | {f"test_light_{n}.py": n for n in range(4)}
    (tmp_path / "conftest.py").write_text(CONFTEST.format(seconds=seconds))
    for name in seconds:
        (tmp_path / name).write_text(TEST_FILE)
    process = start(
        [sys.executable, "-m", "pytest", "-n3"], os.environ | {"PYTHONPATH": str(ROOT)}, cwd=tmp_path
    )
    output, _ = process.communicate()
    assert process.returncode == 0, output
    orders = [path.read_text().split() for path in tmp_path.glob("*.order")]
    assert sorted(name for order in orders for name in order) == sorted(seconds)
    assert sum(not heavy.keys().isdisjoint(order) for order in orders) == 2
    assert all(order == sorted(order, key=seconds.get, reverse=True) for order in orders)


def test_duration_of_a_file_counts_each_test_of_several_runs_once(tmp_path):
    for started, times in enumerate([{"first": 10, "failed": 240}, {"failed": 5}]):
        cases = "".join(
            f'<testcase classname="tests.test_a" name="{n}" time="{t}"/>' for n, t in times.items()
        )
        (tmp_path / f"release-check-{started}.xml").write_text(f"<testsuite>{cases}</testsuite>")
    assert read_durations(tmp_path.iterdir()) == {"release": {"tests/test_a.py": 15}}
