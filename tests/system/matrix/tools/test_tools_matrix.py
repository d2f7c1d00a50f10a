"""Every tool meets every fault on the call and on the undo: what is left is what the reports say."""

import os
import sys
from pathlib import Path

import pytest

from tests.system.matrix.judgement import Judgement
from tests.system.matrix.tools.cells import documented, soak, troubles
from tests.system.matrix.tools.subjects import Side, Subject
from tests.system.matrix.tools.table import summary, tables
from tests.system.matrix.tools.verdict import Verdict, run_matrix

pytestmark = [pytest.mark.trial, pytest.mark.timeout(3600)]


@pytest.fixture(scope="module")
async def judged(
    stack_environment: dict[str, str],
    engine: tuple[Path | None, str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Judgement[Verdict]:
    """The cells of the report, or every combination with RESCIND_SOAK=1. Containers need an engine."""
    socket, _ = engine
    cells = (soak if os.environ.get("RESCIND_SOAK") else documented)(engine=socket is not None)
    return await run_matrix(cells, stack_environment, tmp_path_factory.mktemp("tools"), socket)


def test_no_false_clean_and_no_double(judged: Judgement[Verdict], capsys: pytest.CaptureFixture[str]) -> None:
    """Nothing is called clean that is not, nothing has happened twice, and nothing strays."""
    with capsys.disabled():
        sys.stdout.write(f"\n{tables(judged.verdicts)}\n\n{summary(judged)}\n")
    assert judged.problems == []
    assert (judged.false_clean, judged.doubles) == (0, 0)


@pytest.mark.parametrize("side", Side)
@pytest.mark.parametrize("tool", Subject)
def test_every_fault_is_met(
    judged: Judgement[Verdict], engine: tuple[Path | None, str], tool: Subject, side: Side
) -> None:
    """No fault of this side was only planned: each was met at least once."""
    socket, why_none = engine
    if tool is Subject.CONTAINER and socket is None:
        pytest.skip(why_none)
    verdicts = [one for one in judged.verdicts if one.cell.tool is tool]
    met = {one.cell.trouble(side) for one in verdicts if side in one.ended.met}
    missed = [trouble for trouble in troubles(tool, side) if trouble.fault and trouble not in met]
    ends = [one.ended for one in verdicts if one.cell.trouble(side) in missed]
    assert missed == [], "\n".join(f"{end.case.cell.name}: {end.closed} {end.report}" for end in ends)
