"""The commands in the quick start and in the generated project's README work as written."""

import os
import re
import sqlite3
import subprocess
import time
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from rescind_dev.found import NAMED_BY
from tests.docs.pages import text
from tests.install.environments import build_wheel, create_source_repository
from tests.support.minimum_versions import read_minimum_versions

pytestmark = pytest.mark.slow

ENVIRONMENT = {name: value for name, value in os.environ.items() if name not in (*NAMED_BY, "PYTHONPATH")}
INSTALL = re.compile(r"pip install (?P<what>'[^']+')")
MAX_CPU_SECONDS = 120  # excluding the installation

EXPECTED = {
    "python starter.py 17": (0, "shipped: parcel/17"),
    "python starter.py 18": (1, "failed: Refused: the courier does not ship pianos"),
    "rescind undo": (0, "undone"),
    "pytest": (0, "2 passed"),
    "pip install ruff mypy": (0, "no issues found"),
}
"""The exit code and part of the output of each command in the project's README."""


def read_commands(page: str, number: int = 1) -> list[str]:
    """Return the commands in a page's nth console block, without comments."""
    block = page.split("```console\n")[number].partition("```")[0]
    return [line.removeprefix("$ ").partition("   #")[0].strip() for line in block.splitlines()]


def make_minimum_wheel_arguments(folder: Path) -> str:
    """Return pip arguments for the wheel with the minimum version of each dependency."""
    constraints = folder / "oldest.txt"
    constraints.write_text("\n".join(read_minimum_versions().values()))
    return f"--constraint {constraints} '{build_wheel(folder)}[dev,testing]'"


def make_git_arguments(folder: Path) -> str:
    """Return pip arguments for a git repository that contains the working tree."""
    clone = folder / "clone"
    create_source_repository(clone)
    return f"'rescind[dev,testing] @ git+file://localhost{clone}'"


def run_shell(command: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Run a command in a folder with the virtual environment activated."""
    active = f". {folder}/../.venv/bin/activate 2>/dev/null || . .venv/bin/activate; {command}"
    return subprocess.run(
        ["bash", "-c", active], cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, check=False
    )


@contextmanager
def run_server(command: str, folder: Path) -> Generator[None]:
    """Start a server and wait until it mentions Ctrl-C. Afterwards it must exit with 0 on SIGTERM."""
    log = folder / f"{command.split()[1]}.log"
    with log.open("w") as out:
        process = subprocess.Popen(
            ["bash", "-c", f". ../.venv/bin/activate; exec {command}"],
            cwd=folder,
            env=ENVIRONMENT,
            stdout=out,
            stderr=out,
        )
    try:
        limit = time.monotonic() + 100
        while "Ctrl-C" not in log.read_text():
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < limit, log.read_text()
            time.sleep(0.1)
        yield
        process.terminate()
        assert process.wait(60) == 0, log.read_text()
        assert "Traceback" not in log.read_text(), log.read_text()
    finally:
        process.kill()
        process.wait()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("source", [make_minimum_wheel_arguments, make_git_arguments])
def test_from_an_empty_folder_to_the_first_undo(source, tmp_path: Path) -> None:
    """Each command has the documented result, and both orders end up undone."""
    make, install, begin, serve = read_commands(text("docs/quick-start.md"))
    named = INSTALL.sub(lambda _: f"pip install -q {source(tmp_path)}", install)
    assert named != install
    empty = tmp_path / "empty"
    empty.mkdir()
    installed = subprocess.run(
        ["bash", "-c", f"{make} && {named}"],
        cwd=empty,
        env=ENVIRONMENT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert installed.returncode == 0, installed.stderr
    before = os.times()
    made = run_shell(begin, empty)
    assert made.returncode == 0, made.stderr
    project = empty / "orders"
    first, second, *others = read_commands((project / "README.md").read_text())
    assert first == serve
    assert read_commands(text("docs/quick-start.md"), 2) == [second, *others[:-1]]
    with run_server(first, project), run_server(second, project):
        for command in others:
            (prefix,) = (each for each in EXPECTED if command.startswith(each))
            ran = run_shell(command, project)
            code, output = EXPECTED[prefix]
            assert (ran.returncode, output in ran.stdout) == (code, True), (command, ran.stdout, ran.stderr)
    assert len(others) == len(EXPECTED)
    with closing(sqlite3.connect(project / "shop.sqlite")) as world:
        assert world.execute("select * from records").fetchall() == []
    after = os.times()
    spent = after.children_user + after.children_system - before.children_user - before.children_system
    assert spent < MAX_CPU_SECONDS
