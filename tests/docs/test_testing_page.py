"""The testing guide's samples pass or fail as documented, and its lists match the SDK."""

import re
from pathlib import Path

import psycopg
import pytest

from rescind.testing import CertifiedGrade, Fault, Law, check_tool, own_database, read_certificates
from tests.docs.pages import find_blocks, replace_text, run_pytest, write_files, write_project

PAGE = "docs/testing.md"


@pytest.fixture
def samples(tmp_path: Path) -> Path:
    """A folder with the guide's files and those that they import."""
    write_project(tmp_path)
    for page in ("docs/tools.md", PAGE):
        write_files(page, tmp_path)
    return tmp_path


def assert_shown(shown: str, output: str) -> None:
    """Each line is printed, apart from its duration. `...` stands for omitted lines."""
    duration = re.compile(r"\s+[\d.]+ s\b")
    for line in set(shown.splitlines()) - {"..."}:
        assert duration.sub(" ", line.strip()) in duration.sub(" ", output), output


def test_fault_docstring_lists_every_fault() -> None:
    """The page refers to this list."""
    assert set(re.findall(r"`(\w+)`[:,]", Fault.__doc__)) >= set(Fault.__members__)


def test_law_docstring_lists_every_conformance_check() -> None:
    """The page refers to this list in the API reference."""
    listed = " ".join(Law.__doc__.split()).split(" - ")[1:]
    assert listed == [f"{law.value}: {law.sentence}" for law in Law]


@pytest.mark.release
def test_saga_sample_without_declaration_fails_as_shown(samples: Path) -> None:
    replace_text(samples / "activities.py", "undoable(charge,", "# undoable(charge,")
    process = run_pytest(samples, "test_saga.py")
    assert process.returncode == pytest.ExitCode.TESTS_FAILED, process.stdout + process.stderr
    assert_shown(dict(find_blocks(PAGE, "output"))["test_order"], process.stdout)


@pytest.mark.release
def test_tool_sample_is_graded_exact_and_writes_report(samples: Path) -> None:
    """The tool is graded exact, and its report is written."""
    process = run_pytest(samples, "test_prices.py")
    assert process.returncode == 0, process.stdout + process.stderr
    (report,) = read_certificates(samples)
    assert report.grade is CertifiedGrade.EXACT
    assert (samples / "shop.set_price.md").read_text() == report.as_markdown()


@pytest.mark.release
def test_tool_sample_without_comparison(samples: Path) -> None:
    """The check fails as its docstring shows, and uses the ledger from the environment."""
    tool = samples / "prices.py"
    tool.write_text(tool.read_text().replace("written, before)", "current, before)"))
    with own_database() as dsn:
        process = run_pytest(samples, "test_prices.py", RESCIND_TEST_LEDGER_DSN=dsn)
        with psycopg.connect(dsn) as connection:
            assert connection.execute("select count(*) > 0 from rescind.saga").fetchone() == (True,)
    assert process.returncode == pytest.ExitCode.TESTS_FAILED
    (shown,) = re.findall(r"```text\n(.+?)\n *```", check_tool.__doc__, re.DOTALL)
    assert_shown(shown, process.stdout)
