"""No declaration does harm silently, and a recommended one does none.

CI runs a fixed sample of the cells, and `make trials` the others. Only the cells that `-k` selects are run.
"""

import pytest

from tests.support.exemptions import count_exemptions
from tests.system.providers.cells import Cell, draw_sample, list_cells
from tests.system.providers.runner import Run, run_cells

pytestmark = pytest.mark.timeout(1800)

SAMPLE = draw_sample(1)
CELLS = [
    *SAMPLE,
    *(pytest.param(cell, marks=pytest.mark.trial) for cell in list_cells() if cell not in SAMPLE),
]


@pytest.fixture(scope="module")
async def runs(request: pytest.FixtureRequest, stack_environment: dict[str, str]) -> dict[Cell, Run]:
    """The selected cells' runs."""
    cells = [item.callspec.params["cell"] for item in request.session.items if item.path == request.path]
    return {run.cell: run for run in await run_cells(cells, stack_environment)}


@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: cell.name)
@count_exemptions("provider cells")
def test_cell_leaves_the_state_that_its_reports_claim(cell: Cell, runs: dict[Cell, Run]) -> None:
    """The judge sees only the provider and the reports."""
    if runs[cell].violations:
        pytest.fail(runs[cell].describe(), pytrace=False)
