"""No declaration does harm silently, and a recommended one does none.

A seeded sample runs by default, and every cell with `RESCIND_SOAK=1`. Only the cells that `-k` selects are run.
"""

import json
import os
from dataclasses import asdict

import pytest

from tests.system.providers.cells import Cell, draw_sample, list_cells
from tests.system.providers.judge import find_harms
from tests.system.providers.runner import Run, run_cells

pytestmark = pytest.mark.timeout(1800)

CELLS = (
    list_cells() if os.environ.get("RESCIND_SOAK") else draw_sample(int(os.environ.get("RESCIND_SEED") or 1))
)


@pytest.fixture(scope="module")
async def runs(
    request: pytest.FixtureRequest,
    stack_environment: dict[str, str],
    tmp_path_factory: pytest.TempPathFactory,
) -> dict[Cell, Run]:
    """The selected cells' runs. `providers.json` in pytest's temporary folder has them for comparing releases."""
    cells = [item.callspec.params["cell"] for item in request.session.items if item.path == request.path]
    finished = await run_cells(cells, stack_environment)
    rows = {
        run.cell.name: {
            "is_recommended": run.cell.declared.is_recommended,
            "violations": sorted(kind.name for kind in run.violations),
            "harms": []
            if run.has_stalled
            else sorted(harm.kind.name for harm in find_harms(run.provider, run.claims)),
            "claims": {party: asdict(claim) for party, claim in run.claims.items()},
            "description": run.describe(),
        }
        for run in finished
    }
    (tmp_path_factory.getbasetemp() / "providers.json").write_text(json.dumps(rows, indent=1))
    return {run.cell: run for run in finished}


@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: cell.name)
def test_cell_leaves_the_state_that_its_reports_claim(cell: Cell, runs: dict[Cell, Run]) -> None:
    """The judge sees only the provider and the reports."""
    if runs[cell].violations:
        pytest.fail(runs[cell].describe(), pytrace=False)
