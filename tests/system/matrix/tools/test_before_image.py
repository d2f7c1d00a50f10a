"""The before-image survives a lost response: a retry does not mistake the step's own write for the original."""

from pathlib import Path

import pytest

from embedded.sandbox.faults import Fault
from embedded.world import difference
from rescind import RecordState
from tests.system.matrix.tools.cells import NOTHING, Cell, Trouble
from tests.system.matrix.tools.harness import run_cells
from tests.system.matrix.tools.subjects import Subject


@pytest.mark.parametrize("tool", [Subject.CRM, Subject.OBJECT])
async def test_overwrite_with_lost_response_restores_the_original(
    tool: Subject, stack_environment: dict[str, str], tmp_path: Path
) -> None:
    batch = await run_cells(
        [Cell(tool, Trouble(Fault.DROP_AFTER), NOTHING, run="image")], stack_environment, tmp_path
    )
    (ended,) = batch.ended
    (effect,) = ended.view.effects
    assert (ended.closed, effect.state, effect.attempt) == ("SagaUndone", RecordState.UNDONE, 2)
    assert batch.history.effects(ended.case, ended.keys) == 1
    assert difference(batch.before, batch.after) == []
