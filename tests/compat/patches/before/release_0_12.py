"""Runs of 0.12.0."""

from tests.compat.patches import scenario_long_task
from tests.compat.patches import scenario_omitted_arguments as arguments
from tests.compat.patches.before.stage import Scenario

SCENARIOS = {
    "rescind-omits-arguments": Scenario(arguments.QuoteIncompleteUndo),
    "rescind-commits-quick-steps-locally": Scenario(
        scenario_long_task.PrintSlowly, plugin={"quick_steps": True}
    ),
}
TOOLS = []
ACTIVITIES = [*arguments.ACTIVITIES, *scenario_long_task.ACTIVITIES]
