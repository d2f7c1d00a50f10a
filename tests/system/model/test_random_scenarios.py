"""Random scenarios keep the guarantees.

To repeat scenario `n123` alone, without outages, set `RESCIND_SEED=123 RESCIND_MODEL_SAGAS=1`.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from types import MappingProxyType
from typing import get_args

import pytest

from rescind_dev.stack import DevServers
from tests.support.stack_fixture import ExclusivePorts
from tests.system.model.deployment import count_events, run_scenarios
from tests.system.model.generator import DEFAULT_SEED, SHORT_RUN_SAGAS, SOAK_SAGAS, draw_run
from tests.system.model.scenarios import Outage

SEED = int(os.environ.get("RESCIND_SEED") or DEFAULT_SEED)
SAGAS_PER_ROUND = 200


def list_rounds() -> list:
    """CI plays a sample and `make trials` a long run, unless `RESCIND_MODEL_SAGAS` sets the size of one run."""
    chosen = int(os.environ.get("RESCIND_MODEL_SAGAS") or 0)
    total = chosen or (SOAK_SAGAS if os.environ.get("RESCIND_SOAK") else 1000)
    rounds = [
        pytest.param(SEED + done, min(SAGAS_PER_ROUND, total - done), marks=pytest.mark.trial)
        for done in range(0, total, SAGAS_PER_ROUND)
    ]
    return rounds if chosen else [pytest.param(SEED, SHORT_RUN_SAGAS, id="sample"), *rounds]


class _Servers(ExclusivePorts, DevServers):
    wanted = MappingProxyType({})  # a developer's own server may need the default port


@pytest.fixture
def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[DevServers]:
    """Servers that the test can kill."""
    monkeypatch.setenv("GOGC", "600")  # Temporal otherwise spends much of its time collecting garbage
    with _Servers(tmp_path / "servers", ui_port=0) as started:
        yield started


@pytest.mark.timeout(600 + 4 * SAGAS_PER_ROUND)
@pytest.mark.parametrize(("seed", "sagas"), list_rounds())
async def test_random_scenarios_under_faults_keep_the_guarantees(
    seed: int, sagas: int, servers: DevServers, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """External state, the workflows' results, the alerts, the ledger, its journal and the histories agree."""
    drivers = await run_scenarios(draw_run(seed, sagas), servers, tmp_path, processes=2)
    with capsys.disabled():
        print(f"\nseed {seed}: {dict(count_events(drivers))}")  # noqa: T201  (the summary of a long run)
    if failures := [driver.describe() for driver in drivers if driver.judge()]:
        pytest.fail("\n\n".join(failures), pytrace=False)
    if seed == DEFAULT_SEED and sagas >= SHORT_RUN_SAGAS:
        expected = ("committed", "reset after close", "reset after recovery", *get_args(Outage))
        assert [event for event in expected if not count_events(drivers)[event]] == []
