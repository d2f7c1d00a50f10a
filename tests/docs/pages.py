"""Extracts and runs the code samples in Markdown pages.

A comment above a code block states how it is tested: `file: NAME` is part of a file that a test runs, `quoted: PATH`
appears verbatim in another file, and `output: TEST` is printed by one of the page's tests. A link to a file in
`docs/samples/` counts as a `file` block if its text is a file's name.
"""

import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

from rescind.cli._init import init
from tests.install.environments import ROOT, run_command
from tests.support.sdk_limits import add_deadlock_limit


def text(page: str) -> str:
    """Read a file, given its path from the repository root."""
    return (ROOT / page).read_text(encoding="utf-8")


def find_blocks(page: str, marker: str) -> list[tuple[str, str]]:
    """Return the name and content of each code block with this marker."""
    return re.findall(rf"<!-- {marker}: (\S+) -->\n```\w+\n(.*?)```", text(page), re.DOTALL)


def write_files(page: str, folder: Path) -> None:
    """Write a page's `file` blocks to a folder, joining blocks with the same name."""
    files: defaultdict[str, str] = defaultdict(str)
    for name, code in find_blocks(page, "file"):
        files[name] += code + "\n\n"
    for name, path in re.findall(r"\[`(\w+\.py)`\]\((samples/\S+?)\)", text(page)):
        files[name] = text(f"docs/{path}")
    for name, code in files.items():
        (folder / name).write_text(code, encoding="utf-8")


def write_project(folder: Path) -> None:
    """Write the project of `rescind init` to a folder."""
    init(folder)


def replace_text(path: Path, old: str, new: str) -> None:
    """Edit a sample file, which must contain `old` exactly once."""
    content = path.read_text(encoding="utf-8")
    assert content.count(old) == 1, old
    path.write_text(content.replace(old, new), encoding="utf-8")


def use_recipe(project: Path, module: str, do: str, undo: str) -> None:
    """Replace a step of the generated project with a recipe's, as the recipes page tells its reader to."""
    write_files("docs/recipes.md", project)
    activities = project / "activities.py"
    (step,) = re.findall(
        rf"@activity.defn\ndef {do}\(.*?\nundoable\(.*?\)\n", activities.read_text(), re.DOTALL
    )
    replace_text(activities, step, f"from {module} import {do}, {undo}\n")


def run_python(folder: Path, environment: dict[str, str], *arguments: str) -> str:
    """Run Python in a folder, require exit code 0, and return its output."""
    return run_command(sys.executable, *arguments, cwd=folder, env=environment | {"PYTHONPATH": str(ROOT)})


def run_pytest(folder: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run pytest in a folder. Rescind's fixtures load through the installed entry point."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "RESCIND_"))}
    kept["RESCIND_MCP_DIRECTORY"] = os.environ["RESCIND_MCP_DIRECTORY"]  # a temporary folder
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments]
    return subprocess.run(
        command,
        cwd=folder,
        env=add_deadlock_limit(kept | variables),
        capture_output=True,
        text=True,
        check=False,
    )
