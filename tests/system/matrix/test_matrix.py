"""Every step meets every trouble: the world is as before or as after the saga, or the report says what is left."""

import os
import sys
from pathlib import Path

import pytest

from tests.system.matrix.cells import REQUIRED_OUTCOMES, Cell, Step, compact, soak
from tests.system.matrix.judgement import Judgement
from tests.system.matrix.run import run_matrix
from tests.system.matrix.table import summary, table
from tests.system.matrix.verdict import Verdict

pytestmark = [pytest.mark.trial, pytest.mark.timeout(3600)]

CELLS = (soak if os.environ.get("RESCIND_SOAK") else compact)(engine=True)


@pytest.fixture(scope="module")
async def matrix(
    request: pytest.FixtureRequest,
    stack_environment: dict[str, str],
    engine: tuple[Path | None, str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Judgement[Verdict]:
    """The verdicts on the selected cells, or on all if only the totals are selected."""
    socket, _ = engine
    tests = [item for item in request.session.items if item.path == request.path]
    selected = [item.callspec.params["cell"] for item in tests if hasattr(item, "callspec")] or CELLS
    cells = [cell for cell in selected if socket or cell.step is not Step.CONTAINER]
    return await run_matrix(cells, stack_environment, tmp_path_factory.mktemp("matrix"), socket)


@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: cell.name)
def test_step_under_fault_keeps_state_report_and_ledger_consistent(
    cell: Cell, matrix: Judgement[Verdict], engine: tuple[Path | None, str]
) -> None:
    """The world, the report and the ledger say the same, and nothing has happened twice."""
    socket, why = engine
    if cell.step is Step.CONTAINER and socket is None:
        pytest.skip(why)
    (verdict,) = [one for one in matrix.verdicts if one.cell == cell]
    assert verdict.problems == ()
    if cell in REQUIRED_OUTCOMES:
        assert verdict.ended.closed == REQUIRED_OUTCOMES[cell]


def test_no_false_clean_and_no_double(matrix: Judgement[Verdict], capsys: pytest.CaptureFixture[str]) -> None:
    """Over all cells nothing is called clean that is not, nothing has happened twice, and nothing strays."""
    with capsys.disabled():
        sys.stdout.write(f"\n{table(matrix.verdicts)}\n{summary(matrix)}\n")
    assert (matrix.false_clean, matrix.doubles, matrix.strays) == (0, 0, [])
