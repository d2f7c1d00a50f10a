"""No declaration does harm silently, and a recommended one does none.

A seeded sample runs by default, and every cell with `RESCIND_SOAK=1`. Only the cells that `-k` selects are run.
"""

import os

import pytest

from tests.system.providers.cells import Cell, draw_sample, list_cells
from tests.system.providers.runner import Run, run_cells

pytestmark = pytest.mark.timeout(1800)

CELLS = (
    list_cells() if os.environ.get("RESCIND_SOAK") else draw_sample(int(os.environ.get("RESCIND_SEED") or 1))
)


@pytest.fixture(scope="module")
async def runs(request: pytest.FixtureRequest, stack_environment: dict[str, str]) -> dict[Cell, Run]:
    """The selected cells' runs."""
    cells = [item.callspec.params["cell"] for item in request.session.items if item.path == request.path]
    return {run.cell: run for run in await run_cells(cells, stack_environment)}


@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: cell.name)
def test_cell_leaves_the_state_that_its_reports_claim(cell: Cell, runs: dict[Cell, Run]) -> None:
    """The judge sees only the provider and the reports."""
    if runs[cell].violations:
        pytest.fail(runs[cell].describe(), pytrace=False)
