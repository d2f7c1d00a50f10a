"""The declarations for each kind of write pass the tests that their pages show."""

from pathlib import Path

import pytest

from tests.docs.pages import ROOT, replace_text, run_pytest, text, write_files
from tests.docs.test_scenarios import assert_scenarios_pass

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def assert_tests_pass_without_a_warning(folder: Path) -> None:
    for test in folder.glob("test_*.py"):
        if "rescind_check_saga" in test.read_text():
            replace_text(test, "report.require()", "print(report.require())")
    process = run_pytest(folder, "-s", "--tb=short", PYTHONPATH=str(ROOT), NO_PROXY="*")
    assert process.returncode == 0, process.stdout + process.stderr
    assert "HTTP error" in process.stdout
    assert "WARN " not in process.stdout, process.stdout


@pytest.mark.parametrize("page", ["get-or-create", "overwrite", "count", "send"])
@pytest.mark.one_case
def test_declaration_passes_check_saga(page: str, tmp_path: Path) -> None:
    write_files(f"docs/{page}.md", tmp_path)
    assert_tests_pass_without_a_warning(tmp_path)


def test_each_kind_passes_check_saga_with_methods_and_a_request_object(tmp_path: Path) -> None:
    write_files("docs/declare.md", tmp_path)
    process = run_pytest(tmp_path, "-s", "--tb=short")
    assert process.returncode == 0, process.stdout + process.stderr


def test_stripe_step_passes_check_saga(tmp_path: Path) -> None:
    write_files("docs/create.md", tmp_path)
    (tmp_path / "conftest.py").write_text(text("tests/docs/scenarios/stripe_server.py"))
    (tmp_path / "test_payments.py").write_text(text("tests/docs/scenarios/stripe_payments.py"))
    assert_tests_pass_without_a_warning(tmp_path)


def test_credit_passes_check_saga_and_waits_above_its_limit(tmp_path: Path) -> None:
    write_files("docs/approvals.md", tmp_path)
    assert_scenarios_pass("credits", tmp_path)
