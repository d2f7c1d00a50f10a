"""The page on testing sagas: its example finds what the page says, and its tables are what the SDK does."""

import importlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from rescind.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.ledger import install
from rescind.testing import Fault, own_database
from tests.docs.pages import text, unaccounted, write_files
from tests.docs.test_testing_page import run_pytest
from tests.rescind.testing.orders import with_lines
from tests.rescind.testing.orders.compare import compared

PAGE = "docs/testing-your-saga.md"


def test_every_python_block_is_run() -> None:
    """No code on the page escapes the tests."""
    assert unaccounted(PAGE) == 0


def test_the_troubles_on_the_page() -> None:
    """They are the SDK's, word by word."""
    tried = text(PAGE).partition("## What is tried")[2].partition("## When")[0]
    listed = re.findall(r"^\| (?:each step|each undo|the whole) \| (.+?) \|", tried, re.MULTILINE)
    assert set(listed) == {fault.value for fault in Fault}


@pytest.mark.slow
def test_the_example(tmp_path: Path, stack_environment: dict[str, str]) -> None:
    """The saga leaves behind what the page shows, and the time is told."""
    write_files(PAGE, tmp_path)
    ran = run_pytest(tmp_path, RESCIND_TEST_TEMPORAL_ADDRESS=stack_environment["TEMPORAL_ADDRESS"])
    assert ran.returncode == pytest.ExitCode.TESTS_FAILED, ran.stdout + ran.stderr
    assert "this takes about" in ran.stdout
    shown = text(PAGE).partition("```\nPlaceOrder is wrong")[2].partition("```")[0]
    for line in shown.strip().splitlines()[1:]:
        assert _without_times(line) in _without_times(ran.stdout)


def _without_times(words: str) -> str:
    return re.sub(r"\s+\d+\.\d s\s+", " ", words)


@pytest.fixture
def declared() -> Iterator[None]:
    """Its activities are declared as in their own program: another one of this process may have some of these names."""
    others = dict(UNDOABLE_ACTIVITIES)
    UNDOABLE_ACTIVITIES.clear()
    importlib.reload(with_lines)
    yield
    UNDOABLE_ACTIVITIES.clear()
    UNDOABLE_ACTIVITIES.update(others)


@pytest.mark.slow
@pytest.mark.usefixtures("declared")
async def test_the_table(
    tmp_path: Path, stack_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The saga written by hand, with all care and with Rescind leave what the page says."""
    monkeypatch.setenv("VENDOR", str(tmp_path / "vendor.sqlite"))
    with own_database() as dsn:
        install(dsn)
        table = await compared(dsn, stack_environment["TEMPORAL_ADDRESS"])
    assert table in text(PAGE)
