"""Readers copy the examples, so their compensations must be simply retried after an unknown outcome."""

import json
import os
import re
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, find_blocks, run_python, text, write_files, write_project
from tests.docs.test_pages import PAGES

pytestmark = pytest.mark.release

DECLARATION = re.compile(r"\bundoable(_remote|_tool)?\(")
FRAGMENTS = {"docs/errors.md", "docs/send.md"}
"""These pages show a declaration without its functions, or without a compensation."""

EXCEPTIONS: dict[str, dict[str, str]] = {}
"""By page and tool, the reason why a compensation cannot be simply retried."""


def list_quoted_samples(page: str) -> set[str]:
    return {
        path for path, _ in find_blocks(page, "quoted") if re.fullmatch(r"docs/samples/\w+/\w+\.py", path)
    }


def has_declaration(page: str) -> bool:
    linked = [f"docs/{path}" for path in re.findall(r"\((samples/\w+/\w+\.py)\)", text(page))]
    sources = [code for _, code in find_blocks(page, "file")] + [
        *map(text, [*linked, *list_quoted_samples(page)])
    ]
    return any(map(DECLARATION.search, sources))


def list_unretried(folder: Path, *patterns: str) -> set[str]:
    """Return the tools in these files whose compensation is not simply retried."""
    paths = [
        path for pattern in patterns for path in folder.glob(pattern) if DECLARATION.search(path.read_text())
    ]
    modules = [".".join(path.relative_to(folder).with_suffix("").parts) for path in paths]
    environment = os.environ | {"BOOKINGS_URL": "sqlite://", "STRIPE_URL": "", "STRIPE_API_KEY": "unused"}
    verdicts = json.loads(run_python(folder, environment, "-m", "tests.docs.compensations", *modules))
    assert verdicts
    return {tool for tool, is_retried in verdicts.items() if not is_retried}


@pytest.mark.parametrize("page", [page for page in PAGES if has_declaration(page) and page not in FRAGMENTS])
@pytest.mark.one_case
def test_compensations_of_a_page_are_simply_retried(page: str, tmp_path: Path) -> None:
    # These pages extend the generated project.
    if page in ("docs/agents.md", "docs/agent-frameworks.md", "docs/approvals.md"):
        write_project(tmp_path)
        steps = tmp_path / "activities.py"
        steps.write_text(
            re.sub(r"(?m)^undoable\((\w+)", lambda call: f"{call[1].upper()} = {call[0]}", steps.read_text())
        )
    for path in list_quoted_samples(page):
        (tmp_path / Path(path).name).write_text(text(path))
    if page == "docs/example.md":  # its files go into the packages of the example application
        (tmp_path / "reports.py").write_text(dict(find_blocks(page, "file"))["activities/reports.py"])
    else:
        write_files(page, tmp_path)
    assert list_unretried(tmp_path, "*.py") == set(EXCEPTIONS.get(page, ()))


def test_compensations_of_the_generated_project_are_simply_retried(tmp_path: Path) -> None:
    write_project(tmp_path)
    assert list_unretried(tmp_path, "*.py") == set()


def test_compensations_of_the_example_application_are_simply_retried() -> None:
    assert list_unretried(ROOT, "activities/**/*.py", "workflows/**/*.py", "demo/**/*.py") == set()
