"""The code on the pages is run as they say, and what they quote is in the source."""

import ast
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from itertools import chain
from pathlib import Path

import pytest
from temporalio.client import Client

from embedded import Description
from rescind.ledger import install
from rescind.recovery._sweep_schedule import SWEEP_ID
from tests.docs.pages import ROOT, quotations, run_pytest, text, unaccounted, write_files

PAGES = ("README.md", "docs/tutorial.md")


@pytest.fixture
def folder(tmp_path: Path, stack: Description, stack_environment: dict[str, str]) -> Path:
    """A folder beside the stand-ins' data."""
    install(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
    (tmp_path / ".rescind").symlink_to(stack.directory)
    return tmp_path


DIED_AT_EXIT = (-signal.SIGABRT, -signal.SIGSEGV)
"""A short program with Temporal's client may die when all is said and done (sdk-python, issue 300)."""


def run(folder: Path, settings: dict[str, str]) -> str:
    """Run `run.py` of a folder with the project on its path; answer with what it prints."""
    ran = subprocess.run(
        [sys.executable, "run.py"],
        cwd=folder,
        env=settings | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert ran.returncode in (0, *DIED_AT_EXIT), ran.stderr
    return ran.stdout


@pytest.mark.parametrize("page", PAGES)
def test_every_python_block_is_run_or_quoted(page: str) -> None:
    """No code on the page escapes the tests."""
    assert unaccounted(page) == 0


def test_the_readme_quotes_the_source() -> None:
    """Letter by letter; the one `finally` is among it."""
    quoted = quotations("README.md")
    assert all(code in text(file) for file, code in quoted)
    assert any("finally:" in code for _, code in quoted)


def test_the_tutorial_needs_no_checkout(tmp_path: Path) -> None:
    """Its files import each other, the package, and what the package brings."""
    write_files("docs/tutorial.md", tmp_path)
    files = list(tmp_path.glob("*.py"))
    trees = [ast.walk(ast.parse(file.read_text(encoding="utf-8"))) for file in files]
    imported = {
        name.partition(".")[0]
        for node in chain(*trees)
        for name in (
            [each.name for each in node.names]
            if isinstance(node, ast.Import)
            else [node.module or ""]
            if isinstance(node, ast.ImportFrom)
            else []
        )
    }
    brought = {"rescind", "temporalio", "pydantic", "pytest", *(file.stem for file in files)}
    assert imported - brought <= sys.stdlib_module_names


@pytest.fixture
async def no_sweeper_stays(stack_environment: dict[str, str]) -> AsyncIterator[None]:
    """A worker with the plugin's own settings makes a schedule, which would sweep other tests' sagas."""
    yield
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    await client.get_schedule_handle(SWEEP_ID).delete()


@pytest.mark.slow
@pytest.mark.usefixtures("no_sweeper_stays")
def test_the_tutorial_prints_what_it_says(folder: Path, stack_environment: dict[str, str]) -> None:
    """The last command's output is the one on the page."""
    write_files("docs/tutorial.md", folder)
    promised = text("docs/tutorial.md").partition("$ python run.py\n")[2].partition("```")[0]
    assert run(folder, stack_environment) == promised


@pytest.mark.slow
@pytest.mark.usefixtures("no_sweeper_stays")
def test_an_existing_application_under_the_check_of_its_page(
    tmp_path: Path, stack_environment: dict[str, str]
) -> None:
    """Its saga is right at every point."""
    write_files("docs/existing-application.md", tmp_path)
    (tmp_path / "run.py").unlink()
    ran = run_pytest(tmp_path, RESCIND_TEST_TEMPORAL_ADDRESS=stack_environment["TEMPORAL_ADDRESS"])
    assert ran.returncode == pytest.ExitCode.OK, ran.stdout + ran.stderr


@pytest.mark.slow
def test_the_tutorial_s_tool_keeps_the_laws(tmp_path: Path) -> None:
    """Its own test passes, as the page says."""
    write_files("docs/tutorial.md", tmp_path)
    ran = run_pytest(tmp_path)
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.slow
@pytest.mark.usefixtures("no_sweeper_stays")
def test_an_existing_application_prints_what_its_page_says(
    folder: Path, stack_environment: dict[str, str]
) -> None:
    """The calls of its workflow have become steps of a saga."""
    page = "docs/existing-application.md"
    write_files(page, folder)
    promised = text(page).partition("$ python run.py\n")[2].partition("```")[0]
    assert run(folder, stack_environment) == promised
