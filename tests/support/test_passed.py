"""An interrupted release check continues, and repeats whatever a change may have broken."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import passed
from tests.support.passed import PassedTests

pytestmark = pytest.mark.release

FILES = {
    ".gitignore": "build\n__pycache__\n",
    "pytest.ini": "",
    "engine.py": "",
    "passed.py": Path(passed.__file__).read_text(),
    "docs/page.md": "",
    "tests/conftest.py": "",
    "tests/shared/direct.py": "import tests.shared.indirect",
    "tests/shared/indirect.py": "",
    "tests/one/test_a.py": "from tests.shared import direct",
    "tests/one/test_b.py": 'PAGE = "docs/page.md"',
    "tests/two/test_c.py": "",
    "tests/two/data.json": "",
    "tests/system/trial/judge.py": 'import tests.system.other.provider; TABLE = "docs/table.md"',
}
A, B, C = (f"{name}::test[a b]" for name in FILES if "/test_" in name)
INTERRUPTED = """
import os, pytest

@pytest.fixture(scope="module", autouse=True)
def check_leftovers():
    yield
    assert os.environ["FAULT"] != "teardown"

@pytest.mark.parametrize("name", "abcd")
def test(name):
    with open("build/ran", "a") as file:
        file.write(name)
    if os.environ["FAULT"] == "kill":
        assert name != "b"
        if name == "c":
            pytest.skip()
        if name == "d":
            os.kill(os.getpid(), 9)
"""
WITH_CONTROL = """
import os, pathlib, pytest

RAN = pathlib.Path("build/ran")

def test_trial():
    RAN.write_text(os.environ["RESCIND_SEED"])

@pytest.mark.control
def test_old_release():
    RAN.write_text(RAN.read_text() + " control")
"""


def run_check(project, processes, fault=""):
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-pxdist.plugin", "-ppassed", f"-n{processes}", "tests/two"],
        cwd=project,
        env=os.environ | {"FAULT": fault, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.fixture
def project(tmp_path):
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.parametrize(
    ("changed", "kept"),
    [
        ("build/log", {A, B, C}),
        ("engine.py", set()),
        ("new.sql", set()),
        ("tests/conftest.py", set()),
        ("tests/one/test_a.py", {B, C}),
        ("tests/shared/indirect.py", {B, C}),
        ("docs/page.md", {A, C}),
        ("tests/two/data.json", {A, B}),
    ],
)
def test_change_during_a_run_discards_the_records_that_depend_on_it(project, changed, kept):
    records = PassedTests(project)
    (project / changed).write_text("# changed")
    for test in (A, B, C):
        records.record(test)
    assert PassedTests(project).read() == kept


def test_another_seed_runs_the_test_again(project, monkeypatch):
    PassedTests(project).record(A)
    monkeypatch.setenv("RESCIND_SEED", "another")
    assert not PassedTests(project).read()


def test_seed_is_kept_until_the_source_changes(project):
    seed = PassedTests(project).choose_seed()
    assert PassedTests(project).choose_seed() == seed
    (project / "engine.py").write_text("# changed")
    assert PassedTests(project).choose_seed() != seed


@pytest.mark.parametrize(
    ("changed", "runs_again"),
    [
        ("engine.py", False),
        ("tests/system/other/judge.py", False),
        ("docs/page.md", False),
        ("docs/table.md", True),
        ("constraints.txt", True),
        ("tests/system/other/provider.py", True),
        ("tests/system/trial/judge.py", True),
        ("tests/system/trial/programs/order.py", True),
        ("tests/compat/released/rescind-0.6.0.zip", True),
    ],
)
def test_control_runs_again_only_if_its_trial_or_the_released_code_changes(project, changed, runs_again):
    control = "tests/system/trial/test_trial.py::test_control"
    PassedTests(project).record_control(control)
    (project / changed).parent.mkdir(parents=True, exist_ok=True)
    (project / changed).write_text("# changed")
    assert (control not in PassedTests(project).read()) is runs_again


def test_second_run_on_other_source_has_a_new_printed_seed_and_omits_the_control(project, monkeypatch):
    monkeypatch.delenv("RESCIND_SEED", raising=False)
    (project / "tests/two/test_c.py").write_text(WITH_CONTROL)
    first = run_check(project, processes=1)
    seed, control = (project / "build/ran").read_text().split()
    assert (f"RESCIND_SEED={seed}" in first.stdout, control) == (True, "control")

    (project / "engine.py").write_text("# changed")
    run_check(project, processes=1)
    (second_seed,) = (project / "build/ran").read_text().split()
    assert second_seed != seed


def test_killed_run_continues_with_the_tests_that_did_not_pass(project):
    (project / "tests/two/test_c.py").write_text(INTERRUPTED)
    state = PassedTests(project).state

    def run(fault, processes, earlier):
        (project / "build/ran").write_text("")
        result = run_check(project, processes, fault)
        assert fault == "kill" or f"{earlier} passed earlier on source state {state}" in result.stdout
        return result.returncode, (project / "build/ran").read_text()

    assert run("kill", processes=0, earlier=0) == (-signal.SIGKILL, "abcd")
    assert run("teardown", processes=0, earlier=1) == (1, "bcd")
    assert run("", processes=1, earlier=1) == (0, "bcd")
    assert run("", processes=2, earlier=4) == (0, "")
