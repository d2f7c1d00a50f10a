"""The programs in the documentation of 0.1.0 run unchanged and print the documented output."""

import shutil
from pathlib import Path

import pytest

from tests.docs.conftest import project
from tests.docs.pages import run_python

__all__ = ["project"]

PROGRAMS = Path(__file__).parent / "programs"

# The frozen programs exit normally, so the Temporal SDK could crash them during interpreter shutdown.
RUN_AND_EXIT = """
import runpy
runpy.run_path("run.py", run_name="__main__")
from rescind.cli import leave
leave(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("program", ["readme", "tutorial"])
def test_program(program: str, project: Path, stack_environment: dict[str, str]) -> None:
    """The output is unchanged, except for one message that was reworded in 0.3.0."""
    shutil.copytree(PROGRAMS / program, project, dirs_exist_ok=True)
    released = (project / "printed.txt").read_text()
    expected = released.replace("had taken effect and is undone", "took effect and was undone")
    assert run_python(project, stack_environment, "-c", RUN_AND_EXIT) == expected
