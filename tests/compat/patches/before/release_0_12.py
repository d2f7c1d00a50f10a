"""Runs of 0.12.0."""

from tests.compat.patches import scenario_omitted_arguments as arguments
from tests.compat.patches.before.stage import Scenario

SCENARIOS = {"rescind-omits-arguments": Scenario(arguments.QuoteIncompleteUndo)}
TOOLS = []
ACTIVITIES = arguments.ACTIVITIES
