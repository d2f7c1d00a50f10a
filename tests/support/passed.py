"""Records passed tests in `build/passed/`, so that `pytest -p tests.support.passed` continues an interrupted run.

The source is every file that git does not ignore, except the tests and the manual. A change to it discards all records.
Unless `RESCIND_SEED` is set, each new set of records gets a new seed, which a continued run keeps.

A test with the marker `control` does not judge the source. Its pass is recorded in `tests/controls.json`, which is
committed, and holds until its trial, a released archive or a pinned version changes.

These changes make tests run again:

| Change | What runs again |
|---|---|
| The source | Everything but the controls |
| The version of Python or `temporalio`, or a setting such as `RESCIND_SEED` | Everything but the controls |
| A test file | Its tests, and those that import it |
| A helper, fixture or data file below `tests/` | The tests in its folder and above, and those that import it |
| The manual | The tests that have a path to any of its pages |

Other changes, such as a new PostgreSQL or a data file that a test reads from another folder, are not detected.
"""

import hashlib
import json
import os
import random
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable
from functools import cache
from importlib.metadata import version
from pathlib import Path, PurePath

import pytest

_IRRELEVANT_VARIABLES = ("RESCIND_DOCKER_SOCKET", "RESCIND_MCP_DIRECTORY", "RESCIND_NOTHING_SKIPPED")
_TRIAL_FILES = ("tests/system/", "tests/support/faults/", "tests/support/exemptions.py")


def _hash(parts: Iterable[object]) -> str:
    return hashlib.sha256(repr(sorted(parts)).encode()).hexdigest()[:12]


class PassedTests:
    """The tests that passed on the project's files as they were when this object was created."""

    def __init__(self, root: Path) -> None:
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = subprocess.check_output(command, cwd=root, text=True).split("\0")
        self._files = {name: (root / name).read_bytes() for name in names if (root / name).is_file()}
        self._hashes = {name: name + hashlib.sha256(data).hexdigest() for name, data in self._files.items()}
        self._manual = {
            name for name in self._files if re.match(r"docs/|(tests/|benchmarks/.*)?\w+\.md$", name)
        }
        source = [name for name in self._files.keys() - self._manual if not name.startswith("tests/")]
        self.state = _hash(map(self._hashes.get, source))
        self._settings = [sys.version, version("temporalio")] + [
            f"{name}={value}"
            for name, value in os.environ.items()
            if name.startswith("RESCIND_") and name not in _IRRELEVANT_VARIABLES
        ]
        self._find_used, self._hash_inputs = cache(self._find_used), cache(self._hash_inputs)
        self._controls = root / "tests/controls.json"
        self._path = root / "build/passed" / self.state
        self._path.parent.mkdir(parents=True, exist_ok=True)
        for other in set(self._path.parent.iterdir()) - {self._path, self._path.with_suffix(".seed")}:
            other.unlink(missing_ok=True)

    def read(self) -> set[str]:
        """Return the IDs of the tests whose last record is a pass with the current inputs."""
        text = self._path.read_text() if self._path.exists() else ""
        last = dict(re.findall(r"^(.+) (\w+)$", text, re.MULTILINE))
        tests = {
            test for test, inputs in last.items() if inputs == self._hash_inputs(test.partition("::")[0])
        }
        return tests | {
            test for test, inputs in self._read_controls().items() if inputs == self._hash_trial(test)
        }

    def choose_seed(self) -> str:
        """Return the seed of these records, so that a failure cannot be avoided by running the command again."""
        path = self._path.with_suffix(".seed")
        if not path.exists():
            path.write_text(str(random.SystemRandom().randrange(1, 10**8)))
        return path.read_text()

    def record(self, test: str, *, has_passed: bool = True) -> None:
        """Write the outcome at once, on a new line even if a killed run left half of one."""
        if not has_passed and test in self._read_controls():
            self.record_control(test, has_passed=False)
        with self._path.open("a") as file:
            file.write(f"\n{test} {self._hash_inputs(test.partition('::')[0]) if has_passed else 'failed'}")

    def record_control(self, test: str, *, has_passed: bool = True) -> None:
        """Write the outcome of a control."""
        controls = self._read_controls() | {test: self._hash_trial(test) if has_passed else "failed"}
        self._controls.write_text(json.dumps(controls, indent=2, sort_keys=True) + "\n")

    def _read_controls(self) -> dict[str, str]:
        return json.loads(self._controls.read_text()) if self._controls.exists() else {}

    def _hash_trial(self, test: str) -> str:
        """Hash the released code, the pinned versions, the files of a control's trial, and the pages that they name."""
        trial = {name for name in self._list_inputs(test.partition("::")[0]) if name.startswith(_TRIAL_FILES)}
        text = b"".join(map(self._files.get, trial))
        pages = {name for name in self._manual if f'"{name}"'.encode() in text}
        pinned = {
            name
            for name in self._files
            if name.startswith(("tests/compat/released/rescind-", "constraints.txt"))
        }
        return _hash(map(self._hashes.get, trial | pages | pinned))

    def _hash_inputs(self, test_file: str) -> str:
        return _hash([*self._settings, *map(self._hashes.get, self._list_inputs(test_file))])

    def _list_inputs(self, test_file: str) -> set[str]:
        """Return the file, the helpers and data in its folder, its fixtures, and whatever these use."""
        folders = PurePath(test_file).parents
        helper = re.compile(rf"{re.escape(str(folders[0]))}/(?!(.*/)?test_\w+\.py$)")
        new = {test_file, *filter(helper.match, self._files), *(f"{each}/conftest.py" for each in folders)}
        inputs: set[str] = set()
        while new := (new - inputs) & self._files.keys():
            inputs |= new
            new = set().union(*map(self._find_used, new - self._manual))
        return inputs

    def _find_used(self, name: str) -> set[str]:
        """Return the modules below `tests/` that a file may name, and the manual if it has a path to any page."""
        text = self._files[name].decode() if name.endswith((".py", ".toml")) else ""
        used = set(self._manual) if re.search(r'"docs[/"]|\b[A-Z]+\.md"|from docs\b', text) else set()
        for module, members in re.findall(r"\b(tests(?:[./]\w+)+)(?: import (\([^)]*|.*))?", text):
            path = module.removesuffix(".py").replace(".", "/")
            used |= {
                f"{path}.py",
                *(f"{path}/{each}.py" for each in re.findall(r"\w+", f"__init__ {members}")),
            }
        return used


class _Recorder:
    """The hooks of the main process. It reads the records once, because xdist workers must select the same tests."""

    def __init__(self, root: Path) -> None:
        self.records = PassedTests(root)
        self.earlier = self.records.read()
        self.passed: set[str] = set()
        self.omitted = 0
        self.seconds = Counter[str]()
        self.seed = os.environ["RESCIND_SEED"] = os.environ.get("RESCIND_SEED") or self.records.choose_seed()

    def pytest_report_header(self) -> str:
        return f"RESCIND_SEED={self.seed}"

    def pytest_configure_node(self, node) -> None:
        node.workerinput["passed_earlier"] = self.earlier

    def pytest_testnodedown(self, node) -> None:
        self.omitted = getattr(node, "workeroutput", {}).get("omitted", self.omitted)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.seconds["/".join(PurePath(report.fspath).parent.parts[1:3])] += report.duration
        if report.when == "call" and report.passed:
            self.passed.add(report.nodeid)
        elif report.when == "teardown" and report.failed:
            # A module's fixture reports at the last test what any test of the file may have left open.
            for test in self.passed:
                if test.startswith(f"{report.fspath}::"):
                    self.records.record(test, has_passed=False)
        elif report.when == "teardown" and report.nodeid in self.passed:
            record = (
                self.records.record_control
                if ("control", True) in report.user_properties
                else self.records.record
            )
            record(report.nodeid)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self.omitted and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter, config: pytest.Config) -> None:
        terminalreporter.section("minutes by area, summed over the processes")
        for area, seconds in self.seconds.most_common():
            terminalreporter.line(f"{seconds / 60:6.1f} {area}")
        terminalreporter.line(f"To draw the same scenarios on other source, set RESCIND_SEED={self.seed}.")
        terminalreporter.line(
            f"{self.omitted} passed earlier on source state {self.records.state}, or are unchanged controls. "
            "They did not run again. Delete build/passed to start over."
        )
        if PassedTests(config.rootpath).state != self.records.state:
            terminalreporter.line("The source changed during this run, so the next one starts over.")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(config.rootpath), "recorder")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    recorder = config.pluginmanager.get_plugin("recorder")
    earlier = recorder.earlier if recorder else config.workerinput["passed_earlier"]
    for item in items:  # a report's keywords also have the names of parameters
        if item.get_closest_marker("control"):
            item.user_properties.append(("control", True))
    omitted = sum(item.nodeid in earlier for item in items)
    items[:] = [item for item in items if item.nodeid not in earlier]
    if recorder:
        recorder.omitted = omitted
    else:
        config.workeroutput["omitted"] = omitted
