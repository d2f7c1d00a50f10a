"""The page "In your own project", and the README of the project that it makes, typed as they stand."""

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
MACHINE_TIME = 120  # seconds of all processors together, after the installation

EXPECTED = {
    "python starter.py 17": (0, "shipped: parcel/17"),
    "python starter.py 18": (1, "failed: Refused: the courier does not ship pianos"),
    "rescind undo": (0, "undone"),
    "pytest": (0, "2 passed"),
    "pip install ruff mypy": (0, "no issues found"),
}
"""What each command of the project's README comes to: its exit code, and words that it prints."""


def typed(page: str) -> list[str]:
    """The commands of a page's first console block, without what is said of them."""
    block = page.split("```console\n")[1].partition("```")[0]
    return [line.removeprefix("$ ").partition("   #")[0].strip() for line in block.splitlines()]


def of_a_wheel_with_the_oldest_libraries(folder: Path) -> str:
    """The wheel, with the lowest version of each library that the package asks for."""
    constraints = folder / "oldest.txt"
    constraints.write_text("\n".join(read_minimum_versions().values()))
    return f"--constraint {constraints} '{build_wheel(folder)}[dev,testing]'"


def of_a_git_address(folder: Path) -> str:
    """What is installed from a clone, which has what is here now."""
    clone = folder / "clone"
    create_source_repository(clone)
    return f"'rescind[dev,testing] @ git+file://localhost{clone}'"


def shell(command: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """A command in a terminal of this folder, in which the environment is activated."""
    active = f". {folder}/../.venv/bin/activate 2>/dev/null || . .venv/bin/activate; {command}"
    return subprocess.run(
        ["bash", "-c", active], cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, check=False
    )


@contextmanager
def terminal(command: str, folder: Path) -> Generator[None]:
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
@pytest.mark.parametrize("source", [of_a_wheel_with_the_oldest_libraries, of_a_git_address])
def test_from_an_empty_folder_to_the_first_undo(source, tmp_path: Path) -> None:
    """Each command does what it says, and in the end nothing of both orders is left."""
    make, install, begin, serve = typed(text("docs/your-own-project.md"))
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
    made = shell(begin, empty)
    assert made.returncode == 0, made.stderr
    project = empty / "orders"
    first, second, *others = typed((project / "README.md").read_text())
    assert first == serve
    with terminal(first, project), terminal(second, project):
        for command in others:
            (words,) = (each for each in EXPECTED if command.startswith(each))
            ran = shell(command, project)
            code, said = EXPECTED[words]
            assert (ran.returncode, said in ran.stdout) == (code, True), (command, ran.stdout, ran.stderr)
    assert len(others) == len(EXPECTED)
    with closing(sqlite3.connect(project / "shop.sqlite")) as world:
        assert world.execute("select * from records").fetchall() == []
    after = os.times()
    spent = after.children_user + after.children_system - before.children_user - before.children_system
    assert spent < MACHINE_TIME
