"""The smallest scenarios for faults that the model has found."""

from pathlib import Path

import pytest

from tests.system.model.dimensions.deployment import run_scenarios
from tests.system.model.dimensions.generator import draw_run
from tests.system.model.dimensions.scenarios import Group, Program, SagaProgram, Scenario, Step

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


async def test_failover_after_remote_step(stack_environment: dict[str, str], tmp_path: Path) -> None:
    """The repair reads a remote step's history, so that sagas resume."""
    steps = [Step(name="n1-a-0-0", kind="remote"), Step(name="n1-a-0-1", kind="tool")]
    saga = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", steps=steps)], ending="failure")
    program = Program(shape="one saga", layout="single", sagas=[saga])
    scenario = Scenario(
        name="n1", first=program, outage="database failover", at_call=2, is_before_effect=False
    )
    [driver] = await run_scenarios([scenario], stack_environment, tmp_path)
    assert driver.judge() == [], driver.describe()
    assert [effect.removed_at is not None for effect in driver.provider.effects] == [True, True]


async def test_reset_while_a_keyed_saga_unwinds(stack_environment, tmp_path):
    """The saga is undone promptly, so that the next one gets its lock."""
    (driver,) = await run_scenarios(draw_run(1039, 1), stack_environment, tmp_path)
    assert (driver.scenario.interruption, driver.scenario.locking) == ("reset", "declared")
    assert not driver.judge(), driver.describe()
