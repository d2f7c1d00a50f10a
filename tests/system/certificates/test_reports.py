"""What is kept in docs/reports/conformance is what is seen of the tools now."""

import importlib
import pkgutil
from pathlib import Path

import pytest

import activities
import rescind.tools
from activities.catalogue import TOOLS
from rescind import Tool
from rescind._core.adapters._activity_adapter import get_adapter
from rescind.testing import Certificate, CertifiedGrade, Law, Verdict, certified_grades, read_certificates
from tests.system.certificates.cases import CONTAINER, ENGINE
from tests.system.certificates.generate import FOLDER, make
from tests.system.certificates.index import index

pytestmark = pytest.mark.timeout(900)  # all checks are made before the first test

KEPT = {each.file_name: each for each in read_certificates(FOLDER)}


@pytest.fixture(scope="module")
async def made(stack_environment: dict[str, str]) -> dict[str, Certificate]:
    """The certificates as they come out now."""
    return {each.file_name: each for each in await make(stack_environment)}


@pytest.mark.trial
@pytest.mark.parametrize("name", KEPT)
async def test_fresh_conformance_report_matches_stored_report(
    name: str, made: dict[str, Certificate], stack_environment: dict[str, str]
) -> None:
    """What is seen now is what the page says; `python -m tests.system.certificates` makes the pages anew."""
    if name.startswith(CONTAINER) and ENGINE not in stack_environment:
        pytest.skip("needs a Docker engine")
    assert made[name].as_json() == KEPT[name].as_json()


@pytest.mark.trial
async def test_nothing_is_missing(made: dict[str, Certificate]) -> None:
    """Every check has a certificate that is kept, and every tool of the catalogue has one."""
    assert made.keys() - KEPT.keys() == set()
    assert {each.tool for each in KEPT.values()} == {tool.name for tool in TOOLS}


def test_markdown_reports_and_index_match_json_reports() -> None:
    """Markdown and JSON are of one certificate, and the index lists them all."""
    for name, each in KEPT.items():
        assert (FOLDER / f"{name}.md").read_text(encoding="utf-8") == each.as_markdown()
    assert (FOLDER / "README.md").read_text(encoding="utf-8") == index(FOLDER)
    files = {path.stem for path in Path(FOLDER).iterdir()} - {"README"}
    assert files == set(KEPT)


def test_every_writing_tool_escalates_at_another_instance() -> None:
    """A bundled or example tool cannot be added without a second instance in `other_instances.py`."""
    modules = (
        importlib.import_module(module.name)
        for package in (rescind.tools, activities)
        for module in pkgutil.iter_modules(package.__path__, f"{package.__name__}.")
    )
    tools = {
        value.name: value for module in modules for value in vars(module).values() if isinstance(value, Tool)
    }
    verdicts = {
        (each.tool, check.verdict)
        for each in KEPT.values()
        for check in each.laws
        if check.law is Law.OTHER_INSTANCE and not TOOLS[each.tool].read_only
    }
    # tests/activities/test_bookings.py compares the steps declared with `undoable` with their tools.
    writing = (name for name, tool in tools.items() if not (tool.read_only or get_adapter(tool)))
    assert verdicts == {(name, Verdict.PASSED) for name in writing}


def test_catalogue_passes_and_only_irreversible_tools_are_unverified() -> None:
    """Every law is kept; only what has no undo is unverified, and of several cases the worst counts."""
    assert [each.failed for each in KEPT.values() if each.failed] == []
    grades = certified_grades(list(KEPT.values()))
    unverified = {name for name, grade in grades.items() if grade is CertifiedGrade.UNVERIFIED}
    assert unverified == {tool.name for tool in TOOLS if not tool.is_reversible}
    assert grades["flights.book"] is CertifiedGrade.RESIDUE
