"""The programs in the documentation of 0.1.0 run unchanged and print the documented output."""

import shutil
from pathlib import Path

import pytest

from tests.docs.test_pages import folder, no_sweeper_stays, run

__all__ = ["folder", "no_sweeper_stays"]

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).parent / "programs"


def prints_released_output(program: str, folder: Path, settings: dict[str, str]) -> bool:
    shutil.copytree(PROGRAMS / program, folder, dirs_exist_ok=True)
    return run(folder, settings) == (PROGRAMS / program / "printed.txt").read_text()


def test_the_readme(folder: Path, stack_environment: dict[str, str]) -> None:
    assert prints_released_output("readme", folder, stack_environment)


@pytest.mark.usefixtures("no_sweeper_stays")
def test_the_tutorial(folder: Path, stack_environment: dict[str, str]) -> None:
    """The tutorial uses the plugin's default settings, including the sweeper."""
    assert prints_released_output("tutorial", folder, stack_environment)
