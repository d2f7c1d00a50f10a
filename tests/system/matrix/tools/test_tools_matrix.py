"""Every tool meets every fault on the call and on the undo: what is left is what the reports say."""

import os
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.system.matrix.tools.cells import Cell, Trouble, documented, soak, troubles
from tests.system.matrix.tools.harness import run_cells
from tests.system.matrix.tools.subjects import Side, Subject
from tests.system.matrix.tools.table import summary, tables
from tests.system.matrix.tools.verdict import Judgement, judge_all

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture(scope="module")
async def judged(stack_environment: dict[str, str], engine: tuple[Path | None, str]) -> Judgement:
    """The cells of the report, or every combination with RESCIND_SOAK=1. Containers need an engine.

    On a busy machine a call may time out, so that there is nothing to undo and the undo's fault is not met: a fault
    that no cell has met is tried once more, beside few others.
    """
    socket, _ = engine
    cells = (soak if os.environ.get("RESCIND_SOAK") else documented)(engine=socket is not None)
    first = judge_all(await run_cells(cells, stack_environment, socket))
    if not (again := [replace(cell, run="again") for cell in missed(first)]):
        return first
    second = judge_all(await run_cells(again, stack_environment, socket))
    return Judgement(
        [*first.verdicts, *second.verdicts],
        [*first.strays, *second.strays],
        first.seconds + second.seconds,
    )


def missed(judged: Judgement) -> list[Cell]:
    """The cells with a fault that neither they nor others of the same tool have met."""
    met = faults_met(judged)
    return [
        cell
        for cell in (one.ended.case.cell for one in judged.verdicts)
        if any(cell.trouble(side).fault and (cell.tool, side, cell.trouble(side)) not in met for side in Side)
    ]


def faults_met(judged: Judgement) -> set[tuple[Subject, Side, Trouble]]:
    """What each side of each tool has met."""
    return {
        (one.ended.case.cell.tool, side, one.ended.case.cell.trouble(side))
        for one in judged.verdicts
        for side in one.ended.met
    }


def test_no_false_clean_and_no_double(judged: Judgement, capsys: pytest.CaptureFixture[str]) -> None:
    """Nothing is called clean that is not, nothing has happened twice, and nothing strays."""
    with capsys.disabled():
        sys.stdout.write(f"\n{tables(judged.verdicts)}\n\n{summary(judged)}, in {judged.seconds:.0f} s\n")
    assert judged.problems == []
    assert (judged.false_clean, judged.doubles) == (0, 0)


@pytest.mark.parametrize("side", Side)
@pytest.mark.parametrize("tool", Subject)
def test_every_fault_is_met(
    judged: Judgement, engine: tuple[Path | None, str], tool: Subject, side: Side
) -> None:
    """No fault of this side was only planned: each was met at least once."""
    socket, why_none = engine
    if tool is Subject.CONTAINER and socket is None:
        pytest.skip(why_none)
    met = faults_met(judged)
    planned = [trouble for trouble in troubles(tool, side) if trouble.fault]
    assert [trouble.words for trouble in planned if (tool, side, trouble) not in met] == []
