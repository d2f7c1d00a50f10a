"""The current code reads what release 0.9.0 added: retry memos, the sweeper's incidents and agents' notes."""

import json

import pytest

from rescind._core.ledger._waiters import WaitingSagas
from rescind._core.saga._retry_notes import RETRY_MEMO_PREFIX, RetryNote
from rescind._core.sweeper._workflow import SweepResult
from rescind.agents._payloads import AgentNotes
from rescind.ledger import Ledger
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import read_compressed, read_ledger
from tests.compat.released.samples.conftest import Restore

pytestmark = pytest.mark.parametrize("release", list_releases("cinema_ledger.sql.gz"))


def test_memo_sweep_result_and_agent_notes_lose_no_field(release: str) -> None:
    stored = load_snapshot(f"{release}/cinema_payloads.json")
    assert stored["sweep"]["incidents"]["held-up"]["open"]
    assert all(stored["agent notes"].values())
    for model, payload in (
        (RetryNote, stored["memo"][f"{RETRY_MEMO_PREFIX}0"]),
        (SweepResult, stored["sweep"]),
        (AgentNotes, stored["agent notes"]),
    ):
        assert model.model_validate(payload).model_dump(mode="json", exclude_unset=True) == payload


@pytest.mark.ci
async def test_stall_and_sweep_note_read_as_in_the_release(release: str, restore: Restore) -> None:
    released = json.loads(read_compressed(FOLDER / release / "cinema_views.json.gz"))
    assert released["stalls"]["length"] == 1
    dsn = restore("cinema")["RESCIND_LEDGER_DSN"]
    assert find_breaks(released, await read_ledger(dsn)) == []
    async with Ledger(dsn, connections=1) as ledger:
        (saga,) = await ledger.sagas_of("ada", 1)
        (note,) = await WaitingSagas(ledger).list_notes([saga.id])
    assert note.run_state
    assert note.is_forgotten is False
