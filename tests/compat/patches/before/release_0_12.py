"""Runs of 0.12.0."""

from tests.compat.patches import scenario_cancelled_alert as alert
from tests.compat.patches import scenario_failed_retry as retry
from tests.compat.patches import scenario_long_task, scenario_waiting_step
from tests.compat.patches import scenario_omitted_arguments as arguments
from tests.compat.patches import scenario_once_takeover as once
from tests.compat.patches.before.stage import Scenario

SCENARIOS = {
    "rescind-omits-arguments": Scenario(arguments.QuoteIncompleteUndo),
    "rescind-commits-quick-steps-locally": Scenario(
        scenario_long_task.PrintSlowly, plugin={"quick_steps": True}
    ),
    "rescind-undoes-failed-steps": Scenario(scenario_waiting_step.WithdrawZone),
    "rescind-raises-takeover-on-entry": Scenario(once.GrantOnce, drive=once.undo_and_reset),
    "rescind-rereads-after-failed-retry": Scenario(retry.ReturnFullLocker, drive=retry.retry_during_read),
    "rescind-clears-cancelled-alert": Scenario(
        alert.ReconcileWorkflow, run=lambda stage: alert.run_scenario(stage.address, stage.dsn, stage.name)
    ),
}
TOOLS = []
ACTIVITIES = [
    *arguments.ACTIVITIES,
    *scenario_long_task.ACTIVITIES,
    *scenario_waiting_step.ACTIVITIES,
    *once.ACTIVITIES,
    *retry.ACTIVITIES,
]
