"""Gives the test files to pytest's processes: the longest first, and at most two heavy ones at a time.

`tests/durations.json` has the seconds that each file took in each tier. To update it from the results of `make`, run
`python -m tests.support.schedule build/test-results/*.xml`. A file that it lacks counts as one second per test.
"""

import json
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import override
from xml.etree import ElementTree

import pytest
from xdist.scheduler import LoadFileScheduling

from tests.support.tiers import get_selected_tiers

DURATIONS = Path(__file__).parents[1] / "durations.json"
HEAVY_SECONDS = 240
"""A file that takes this long is a trial, which runs many sagas at a time on several processes of its own."""
MAX_HEAVY_FILES = 2
_TIERS_OF_TARGETS = {"test": "fast", "test-ci": "ci", "release-check": "release", "trials": "trial"}


class Scheduler(LoadFileScheduling):
    """Sends heavy files to only two of the processes. The others take light files, and stop when none is left."""

    def __init__(self, config: pytest.Config, log, seconds: dict[str, int]) -> None:
        super().__init__(config, log)
        self._seconds = seconds

    @override
    def _assign_work_unit(self, node) -> None:
        working = [each for each in self.nodes if not each.shutting_down]
        takes_heavy_files = node in working[:MAX_HEAVY_FILES]
        allowed = [name for name in self.workqueue if takes_heavy_files or not self._is_heavy(name)]
        if not allowed:
            node.shutdown()
            return
        self.workqueue.move_to_end(max(allowed, key=self._estimate_seconds), last=False)
        super()._assign_work_unit(node)

    def _is_heavy(self, name: str) -> bool:
        return self._seconds.get(name, 0) >= HEAVY_SECONDS

    def _estimate_seconds(self, name: str) -> int:
        return self._seconds.get(name, len(self.workqueue[name]))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log) -> Scheduler | None:
    if config.getoption("dist") != "loadfile":
        return None
    recorded, seconds = json.loads(DURATIONS.read_text()), Counter[str]()
    for tier in get_selected_tiers(config):
        seconds.update(recorded.get(tier, {}))
    return Scheduler(config, log, seconds)


def read_durations(results: Iterable[Path]) -> dict[str, dict[str, int]]:
    """Sum each test's latest time by tier and file."""
    latest: dict[tuple[str, str, str], float] = {}
    for result in sorted(results):  # a name is the target and its start time
        tier = _TIERS_OF_TARGETS.get(result.stem.rpartition("-")[0])
        for case in ElementTree.parse(result).iterfind(".//testcase[@classname]") if tier else ():
            file = case.get("classname").partition(".Test")[0].replace(".", "/") + ".py"
            latest[tier, file, case.get("name")] = float(case.get("time"))
    sums = defaultdict(Counter[str])
    for (tier, file, _), seconds in latest.items():
        sums[tier][file] += seconds
    return {tier: {file: round(seconds) for file, seconds in files.items()} for tier, files in sums.items()}


def update_durations(results: Iterable[Path]) -> None:
    """Replace the durations of the files in these results, and drop the files that no longer exist."""
    durations = json.loads(DURATIONS.read_text())
    for tier, measured in read_durations(results).items():
        files = durations.get(tier, {}) | measured
        durations[tier] = {
            file: each for file, each in files.items() if (DURATIONS.parents[1] / file).exists()
        }
    DURATIONS.write_text(json.dumps(durations, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    update_durations(map(Path, sys.argv[1:]))
