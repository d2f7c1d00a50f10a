"""Runs of 0.4.0."""

from tests.compat.patches import scenario_cancelled_steps
from tests.compat.patches.before.stage import Scenario

TOOLS = scenario_cancelled_steps.TOOLS
ACTIVITIES = []
SCENARIOS = {"rescind-undoes-cancelled-steps": Scenario(scenario_cancelled_steps.CancelLoser)}
