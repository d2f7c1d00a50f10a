"""The repair of a ledger that has lost its last writes does no harm, wherever the loss begins and ends.

To repeat only the comparison, name a folder in `RESCIND_CUT_RECORDINGS`. The first run saves its recording there.
`RESCIND_CUTS` sets the number of cuts.
"""

import os
import pickle
from pathlib import Path

import pytest
from temporalio.client import Client

from embedded import Description
from tests.rescind.namespaces import new_namespace
from tests.system.model.cuts.oracle import Verdict, compare_cuts, count_decisions
from tests.system.model.cuts.recording import Recording, record
from tests.system.model.cuts.stories import draw_stories

_SEED = int(os.environ.get("RESCIND_SEED") or 1)
_COMPLETE_SEEDS = (1, 2, 3)
"""These are known to draw every decision. Each run has the first of them."""

_EXPECTED = (
    *("resolve", "waive", "confirm", "absent", "retry", "reopen", "hold", "forward hold", "disputed resolve"),
    *("unrepeated undo", "keep", "whole undo", "partial undo", "own undo", "pivot", "repairs killed"),
    *("cuts, lossless", "cuts, restore", "cuts with a call in flight", "cuts with an undo in flight"),
    *("cuts with a lock", "cuts with a conflict", "steps rolled back"),
)


async def _record_or_load(seed: int, stories: int, stack: Description, logs: Path) -> Recording:
    """Even seeds are encrypted."""
    path = Path(os.environ.get("RESCIND_CUT_RECORDINGS") or logs) / f"seed{seed}-{stories}.pickle"
    if not path.exists():
        recording = await record(draw_stories(seed, stories), stack, logs, is_encrypted=seed % 2 == 0)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(pickle.dumps(recording))
    return pickle.loads(path.read_bytes())


async def _check_cuts(
    seed: int, stories: int, cuts: int, stack: Description, logs: Path, capsys: pytest.CaptureFixture[str]
) -> Verdict:
    recording, address = await _record_or_load(seed, stories, stack, logs), stack.services["temporal"].address
    client = await Client.connect(address, namespace=await new_namespace(address, "cuts"))
    verdict = await compare_cuts(recording, client, int(os.environ.get("RESCIND_CUTS") or cuts), seed)
    verdict.counts += count_decisions(recording)
    with capsys.disabled():
        lines = (f"{count:6} {name}" for name, count in sorted(verdict.counts.items()))
        print(f"\nseed {seed}:", *lines, sep="\n")  # noqa: T201  (the summary of a long run)
    if verdict.examples:
        pytest.fail("\n\n".join(text for _, (_, text) in sorted(verdict.examples.items())), pytrace=False)
    return verdict


async def test_sample_of_cuts_is_repaired_without_harm(
    stack: Description, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Ten stories have one of each kind of trouble."""
    await _check_cuts(0, 10, 200, stack, tmp_path, capsys)


@pytest.mark.trial
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", [1, _SEED + 1, _SEED + 2], ids="seed{}".format)
async def test_cuts_of_every_decision_are_repaired_without_harm(
    seed: int, stack: Description, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """On the fixed seeds, the run must also have had every decision and every kind of cut."""
    verdict = await _check_cuts(seed, 60, 1700, stack, tmp_path, capsys)
    if seed in _COMPLETE_SEEDS:
        assert [name for name in _EXPECTED if not verdict.counts[name]] == []
