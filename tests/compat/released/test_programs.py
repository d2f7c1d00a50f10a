"""The programs on the pages of a release run as they stand, and print what the page says."""

import shutil
from pathlib import Path

import pytest

from tests.docs.test_pages import folder, no_sweeper_stays, run

__all__ = ["folder", "no_sweeper_stays"]

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).parent / "programs"


def as_printed(program: str, folder: Path, settings: dict[str, str]) -> bool:
    """Whether a program prints today what it printed then."""
    shutil.copytree(PROGRAMS / program, folder, dirs_exist_ok=True)
    return run(folder, settings) == (PROGRAMS / program / "printed.txt").read_text()


def test_the_readme(folder: Path, stack_environment: dict[str, str]) -> None:
    """No line of its tool and its workflow has to change."""
    assert as_printed("readme", folder, stack_environment)


@pytest.mark.usefixtures("no_sweeper_stays")
def test_the_tutorial(folder: Path, stack_environment: dict[str, str]) -> None:
    """No line of it has to change, with the plugin's own settings."""
    assert as_printed("tutorial", folder, stack_environment)
