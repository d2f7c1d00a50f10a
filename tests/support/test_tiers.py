"""Each test is in one tier."""

import os
import sys

import pytest

from tests.support.forked import ROOT, start

pytestmark = pytest.mark.ci

CONFTEST = "from tests.support.tiers import pytest_addoption, pytest_collection_modifyitems"
TEST_FILE = """
import pytest

@pytest.mark.one_case
@pytest.mark.parametrize("case", ["a", *(pytest.param(each, marks=pytest.mark.release) for each in "bcd")])
def test_slow(case): ...

@pytest.mark.release
@pytest.mark.parametrize("case", "ef")
def test_short(case): ...
"""


@pytest.mark.parametrize(
    ("arguments", "cases"),
    [
        (["--tier=fast"], "a"),
        (["--tier=release"], "bef"),
        (["--tier=trial"], "cd"),
        (["--tier=trial", "-k", "slow[c]"], "c"),
    ],
)
def test_further_cases_of_a_slow_release_test_are_trials(tmp_path, arguments, cases):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_it.py").write_text(TEST_FILE)
    command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", *arguments]
    output, _ = start(command, os.environ | {"PYTHONPATH": str(ROOT)}, cwd=tmp_path).communicate()
    assert [line[-2] for line in output.splitlines() if line.startswith("test_it.py::")] == [*cases]
