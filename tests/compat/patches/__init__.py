"""One recorded history for each patch ID, containing that patch's marker. `before/` has those without it.

The files are compressed because two patches apply only to megabytes of requests or to 500 concurrent steps.

A scenario is either a case of `scenarios.ReachPatch` or part of a module `scenario_*.py`, which defines:

- `SCENARIOS`: the workflow class for each patch ID. It is started with the patch ID as its input, ID and task queue.
- `TOOLS` and `ACTIVITIES` (optional): what its worker registers in addition to `scenarios.TOOLS`.
- `async def run_scenario(address, dsn, patch)` (optional): runs its own workers and returns the handle to record.
"""

import importlib
from pathlib import Path
from types import ModuleType

FOLDER = Path(__file__).parent


def find_scenario_module(patch: str) -> ModuleType | None:
    modules = (importlib.import_module(f"{__name__}.{path.stem}") for path in FOLDER.glob("scenario_*.py"))
    return next((module for module in modules if patch in module.SCENARIOS), None)
