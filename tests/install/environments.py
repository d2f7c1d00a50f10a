"""Builds Rescind's distributions and installs them into clean virtual environments."""

import os
import shutil
import subprocess
import sys
import venv
from collections.abc import Mapping
from pathlib import Path

from uv import find_uv_bin

from tests.support.sdk_limits import add_deadlock_limit

ROOT = Path(__file__).parents[2]
CONSTRAINTS = ROOT / "constraints.txt"
UV = find_uv_bin()
CLEAN_ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(
        ("PYTHON", "PYTEST_", "RESCIND_", "TEMPORAL_", "VIRTUAL_ENV", "UV_PROJECT", "GIT_")
    )
} | {"RESCIND_MCP_DIRECTORY": os.devnull}  # never the backend of the user who runs the tests


def run_command(
    *command: str | Path, cwd: Path, env: Mapping[str, str] = CLEAN_ENVIRONMENT, exit_code: int = 0
) -> str:
    """Run a command, require the exit code and return its standard output."""
    result = subprocess.run(
        command,
        cwd=cwd,
        env=add_deadlock_limit(env),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == exit_code, f"{command}\n{result.stdout}\n{result.stderr}"
    return result.stdout


class VirtualEnv:
    """A new, empty virtual environment in `directory/.venv`. Commands run in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.bin = directory / ".venv" / "bin"
        venv.create(self.bin.parent, symlinks=True)

    def install(self, *arguments: str | Path, installer: str = "uv") -> None:
        """Install with `pip` or `uv`, using the versions in constraints.txt."""
        python = self.bin / "python"
        command = {
            "pip": (sys.executable, "-m", "pip", "--python", python, "install", "--no-compile"),
            "uv": (UV, "pip", "install", "--python", python),
        }[installer]
        run_command(*command, "--constraint", CONSTRAINTS.as_uri(), *arguments, cwd=self.directory)

    def run(self, program: str, *arguments: str, exit_code: int = 0) -> str:
        """Run one of the environment's programs and return its standard output."""
        return run_command(self.bin / program, *arguments, cwd=self.directory, exit_code=exit_code)


def build_wheel(directory: Path) -> Path:
    """Build the checkout's wheel into an empty directory."""
    run_command(
        sys.executable, "-m", "hatchling", "build", "--target=wheel", "--directory", directory, cwd=ROOT
    )
    (wheel,) = directory.glob("*.whl")
    return wheel


def create_source_repository(directory: Path, subdirectory: str = "") -> str:
    """Commit the package's current source, including uncommitted changes, to a new repository; return the commit."""
    for name in ("rescind", "rescind_dev"):
        shutil.copytree(
            ROOT / name, directory / subdirectory / name, ignore=shutil.ignore_patterns("__pycache__")
        )
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, directory / subdirectory)
    git = ("git", "-c", "user.name=test", "-c", "user.email=test@example.com")
    for arguments in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "--message=Source"]):
        run_command(*git, *arguments, cwd=directory)
    return run_command(*git, "rev-parse", "HEAD", cwd=directory).strip()
