"""Random series of sagas with pivots keep the guarantees, with and without encryption.

To repeat scenario `n00123` alone, set `RESCIND_SEED=123 RESCIND_MODEL_SAGAS=1` and pass `--tier trial`.
"""

import base64
import os
from pathlib import Path

import pytest

from embedded import Description
from tests.system.model.deployment import count_events, run_scenarios
from tests.system.model.pivots.generator import draw_series

SEED = int(os.environ.get("RESCIND_SEED") or 1)
SAMPLE_SIZE = 20
SAGAS = int(os.environ.get("RESCIND_MODEL_SAGAS") or (1000 if os.environ.get("RESCIND_SOAK") else 200))

pytestmark = [pytest.mark.release, pytest.mark.timeout(600 + 4 * SAGAS)]


@pytest.mark.parametrize(
    ("sagas", "is_encrypted"),
    [
        pytest.param(SAMPLE_SIZE, False, id="sample"),
        pytest.param(SAGAS, False, id="plain", marks=pytest.mark.trial),
        pytest.param(SAGAS, True, id="encrypted", marks=pytest.mark.trial),
    ],
)
async def test_random_series_keep_the_guarantees(
    sagas: int, is_encrypted: bool, stack: Description, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Encryption is a setting of the whole namespace, so those scenarios have a deployment of their own."""
    scenarios = [each for each in draw_series(SEED, sagas) if each.is_encrypted == is_encrypted]
    if not scenarios:
        pytest.skip("the run is too short to draw such a scenario")
    keys = " ".join(f"{name}:{base64.b64encode(os.urandom(32)).decode()}" for name in ("model", "digest"))
    drivers = await run_scenarios(scenarios, stack, tmp_path, processes=2, keys=keys if is_encrypted else "")
    with capsys.disabled():
        print(f"\nseed {SEED}: {dict(count_events(drivers))}")  # noqa: T201  (the summary of a long run)
    if failures := [driver.describe() for driver in drivers if driver.judge()]:
        pytest.fail("\n\n".join(failures), pytrace=False)
