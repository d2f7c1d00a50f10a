"""The three pages that a newcomer reads stay short, and their payment saga works as shown."""

import re
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, find_blocks, replace_text, run_pytest, run_python, text, write_files
from tests.docs.test_links import prose
from tests.docs.test_quick_start_page import is_shown, read_transcript
from tests.install.environments import CLEAN_ENVIRONMENT, run_command
from tests.support.forked import kill_on_exit, start

PATH = re.findall(r"\((\S+\.md)\)", text("docs/index.md").split("\n## ")[1])
PROSE = "\n".join(prose(ROOT / "docs" / page) for page in PATH)
PAGE = "docs/tutorial.md"
*SALES, (TEST_COMMAND, TEST_OUTPUT) = read_transcript(text(PAGE).partition("\n## Deploy it\n")[0])

SEND_EMAIL = """
@activity.defn
def send_email(order: str) -> None:
    print("sent", order)

ACTIVITIES.append(send_email)
"""

CALL_EMAIL = """
        twice = RetryPolicy(maximum_attempts=2)
        try:
            await workflow.execute_activity("send_email", order, retry_policy=twice, **OPTIONS)
        except ActivityError:
            pass
        return ticket
"""


def test_path_has_three_short_pages() -> None:
    assert PATH == ["quick-start.md", "declare.md", "tutorial.md"]
    assert sum(len(prose(ROOT / "docs" / page).split()) for page in ("quick-start.md", "tutorial.md")) <= 2000
    assert len(text("docs/declare.md").split()) <= 1000  # with its code


def test_path_defines_at_most_12_terms() -> None:
    """The manual sets a term in italics where it defines it."""
    terms = set(re.findall(r"(?<!\*)\*(\w[\w ]+)\*(?!\*)", PROSE))
    assert "pivot" in terms
    assert len(terms) <= 12, terms


def test_path_teaches_one_declaration_one_commit_and_one_kind_of_decline() -> None:
    pages = "\n".join(text(f"docs/{page}") for page in PATH)
    used = re.findall(r"undoable\w*|Tool\(|commit\(.*?\)|rejected=|refused=|Refused|NON_RETRYABLE", pages)
    assert set(used) == {"undoable", "commit(final=True)", "rejected="}


@pytest.mark.release
@pytest.mark.timeout(900)
def test_programs_of_the_path_and_the_readme_pass_strict_mypy(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """A copy with a planted mistake shows that the run can fail. `test_init.py` checks the quick start's project."""
    for page in ("README.md", *(f"docs/{name}" for name in PATH)):
        for earlier in {name for name, _ in find_blocks(page, "file") if (tmp_path / name).exists()}:
            (tmp_path / earlier).rename(tmp_path / f"earlier_{earlier}")
        write_files(page, tmp_path)
        for path, _ in find_blocks(page, "quoted"):
            if not path.startswith(("rescind/", "README")):  # `make check` covers the library
                (tmp_path / Path(path).name.removesuffix(".txt")).write_text(text(path))
    (tmp_path / "planted.py").write_text((tmp_path / "sell.py").read_text())
    replace_text(tmp_path / "planted.py", "assert report", "pass")
    example = tmp_path_factory.mktemp("example")  # the README quotes files that import these two packages
    for package in ("activities", "workflows"):
        (example / package).symlink_to(ROOT / package)
    env = {**CLEAN_ENVIRONMENT, "MYPYPATH": str(example)}
    output = run_command(sys.executable, "-m", "mypy", "--strict", ".", cwd=tmp_path, env=env, exit_code=1)
    assert set(re.findall(r"(?m)^(\S+?):\d+: error", output)) == {"planted.py"}, output


@pytest.mark.release
def test_sales_print_shown_output(project: Path, stack_environment: dict[str, str]) -> None:
    write_files(PAGE, project)
    with kill_on_exit(start([sys.executable, "ticket_worker.py"], stack_environment, cwd=project)):
        for command, shown in SALES:
            output = run_python(project, stack_environment, *command.split()[1:])
            assert is_shown(shown, output), output


@pytest.mark.release
def test_sale_passes_check_saga(tmp_path: Path) -> None:
    write_files(PAGE, tmp_path)
    process = run_pytest(tmp_path, *TEST_COMMAND.split()[1:])
    assert process.returncode == 0, process.stdout + process.stderr
    assert is_shown(TEST_OUTPUT, process.stdout), process.stdout
    assert "undo of charge: response lost once" in process.stdout
    assert "WARN " not in process.stdout


@pytest.mark.release
def test_sale_with_an_email_after_its_commit_passes_check_saga(tmp_path: Path) -> None:
    """docs/send.md describes this change in prose."""
    write_files(PAGE, tmp_path)
    replace_text(tmp_path / "steps.py", "pay_organizer]\n", f"pay_organizer]\n{SEND_EMAIL}")
    replace_text(tmp_path / "tickets.py", "\n        return ticket\n", CALL_EMAIL)
    imports = "from temporalio.common import RetryPolicy\nfrom temporalio.exceptions import ActivityError\n"
    replace_text(tmp_path / "tickets.py", "OPTIONS = ", f"{imports}OPTIONS = ")
    process = run_pytest(tmp_path, *TEST_COMMAND.split()[1:])
    assert process.returncode == 0, process.stdout + process.stderr
