"""Histories that an earlier release recorded, and whose replay takes the old branch of a patch.

A module `release_0_N.py` has the scenarios that `rescind-0.N.0.zip` runs. Both that release and the current code import
it, so it can use only what both have. It defines:

- `SCENARIOS`: a `Scenario` for each history. The name is the patch's ID, with `.variant` for a further old branch.
- `TOOLS` and `ACTIVITIES`: what its worker registers.

The old branch must change the workflow's commands, or the replay would show nothing. So a scenario lets a rejection
fail the workflow, or follows a caught error with a timer. Changing a scenario invalidates its history.
"""

import importlib
from pathlib import Path
from types import ModuleType

FOLDER = Path(__file__).parent


def find_release_modules() -> dict[str, ModuleType]:
    """Return the module of each scenario by its name. Only the current code can import them all."""
    modules = (
        importlib.import_module(f"{__name__}.{path.stem}") for path in sorted(FOLDER.glob("release_*.py"))
    )
    return {name: module for module in modules for name in module.SCENARIOS}
