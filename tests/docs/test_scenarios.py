"""Runs the tests in `scenarios/` on the programs of their pages."""

import re
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, replace_text, run_pytest, text, write_files

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

SETTINGS = """
[pytest]
asyncio_mode = auto
asyncio_default_fixture_loop_scope = session
asyncio_default_test_loop_scope = session
timeout = 400
"""


def assert_scenarios_pass(name: str, folder: Path, *arguments: str) -> None:
    (folder / "pytest.ini").write_text(SETTINGS)
    (folder / "test_page.py").write_text(text(f"tests/docs/scenarios/{name}.py"))
    process = run_pytest(folder, "--tb=short", *arguments, PYTHONPATH=str(ROOT), NO_PROXY="*")
    assert process.returncode == 0, process.stdout + process.stderr


def test_programs_of_the_pivot_guide(tmp_path: Path) -> None:
    write_files("docs/pivot.md", tmp_path)
    replace_text(tmp_path / "market.py", "days=30", "milliseconds=30")
    assert_scenarios_pass("pivot", tmp_path)


@pytest.mark.trial
def test_webhook_recipes_with_their_pivots(tmp_path: Path) -> None:
    write_files("docs/webhooks.md", tmp_path)
    pivots = re.findall(r"\| `(\w+\.py)` \| `(Saga\(pivot=\w+\))` \|", text("docs/webhooks.md"))
    assert len(pivots) == 3
    for file, saga in pivots:
        replace_text(tmp_path / file, "Saga()", saga)
    replace_text(tmp_path / "payments.py", " undo_if_unsure=True,", "")
    assert_scenarios_pass("webhooks", tmp_path)
