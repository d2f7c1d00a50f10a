"""`rescind init` writes a sound project, and overwrites nothing."""

import sys
from pathlib import Path

import pytest

from rescind.cli import ExitCode
from rescind.cli._app import app
from tests.install.environments import run_command
from tests.support.commands import invoke


@pytest.mark.release
@pytest.mark.timeout(900)
def test_project_passes_ruff_and_mypy(tmp_path: Path) -> None:
    project = tmp_path / "orders"
    assert invoke(app, "init", str(project)).code == 0
    for tool in (["ruff", "check"], ["ruff", "format", "--check"], ["mypy", "--strict"]):
        run_command(sys.executable, "-m", *tool, ".", cwd=project)


def test_second_init_writes_nothing(tmp_path: Path) -> None:
    project = tmp_path / "orders"
    assert invoke(app, "init", str(project)).code == 0
    (project / "README.md").unlink()
    assert invoke(app, "init", str(project)).code == ExitCode.BAD_INPUT
    assert not (project / "README.md").exists()


@pytest.mark.parametrize(
    "target", ["file", "file/project", "no name", pytest.param("x" * 300, id="too long")]
)
def test_unusable_path_exits_2_and_keeps_existing_file(tmp_path: Path, target: str) -> None:
    (tmp_path / "file").write_text("kept")
    assert invoke(app, "init", str(tmp_path / target)).code == ExitCode.BAD_INPUT
    assert (tmp_path / "file").read_text() == "kept"
