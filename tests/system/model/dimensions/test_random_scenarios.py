"""Random scenarios keep the guarantees.

To repeat scenario `n123` alone, without outages, set `RESCIND_SEED=123 RESCIND_MODEL_SAGAS=1`.
"""

import os
from pathlib import Path

import pytest

from tests.system.model.dimensions.deployment import count_events, run_scenarios
from tests.system.model.dimensions.generator import DEFAULT_SEED, SHORT_RUN_SAGAS, SOAK_SAGAS, draw_run

SOAK = os.environ.get("RESCIND_SOAK")
SEED = int(os.environ.get("RESCIND_SEED") or DEFAULT_SEED)
ROUNDS = 4 if SOAK else 1
SAGAS_PER_ROUND = (
    int(os.environ.get("RESCIND_MODEL_SAGAS") or (SOAK_SAGAS if SOAK else SHORT_RUN_SAGAS)) // ROUNDS
)


@pytest.mark.slow
@pytest.mark.timeout(600 + 4 * SAGAS_PER_ROUND)
@pytest.mark.parametrize("seed", [SEED + number * SAGAS_PER_ROUND for number in range(ROUNDS)])
async def test_random_scenarios(
    seed: int, stack_environment: dict[str, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """External state matches the workflows' results and the delivered alerts."""
    drivers = await run_scenarios(draw_run(seed, SAGAS_PER_ROUND), stack_environment, tmp_path)
    with capsys.disabled():
        print(f"\nseed {seed}: {dict(count_events(drivers))}")  # noqa: T201  (the summary of a long run)
    if failures := [driver.describe() for driver in drivers if driver.judge()]:
        pytest.fail("\n\n".join(failures), pytrace=False)
