"""Runs of 0.8.0."""

from datetime import timedelta

from temporalio.client import Client

from rescind.reconciliation import Pace
from tests.compat.patches import scenario_activity_arguments as arguments
from tests.compat.patches import scenario_model_guards as guards
from tests.compat.patches import scenario_retry_notes, scenarios
from tests.compat.patches.before.channels import Pager
from tests.compat.patches.before.release_0_7 import PublishAndFail
from tests.compat.patches.before.stage import Handle, Scenario, get_reconciliation, wait_for_end

_PAGER = Pager()


async def _waive_during_outage(client: Client, handle: Handle) -> Handle:
    await _PAGER.was_alerted.wait()
    _PAGER.retry_delay = timedelta(seconds=1)
    reconciliation = get_reconciliation(client, handle)
    await reconciliation.execute_update("waive", {"step": "publish#1", "who": "anna", "note": "kept"})
    return await wait_for_end(client, reconciliation)


TOOLS = [*scenarios.TOOLS, *arguments.TOOLS, *guards.TOOLS]
ACTIVITIES = [*guards.ACTIVITIES, *scenario_retry_notes.ACTIVITIES]
SCENARIOS = {
    "rescind-approves-permanent-calls": Scenario(guards.WritePermanentLabel),
    "rescind-asks-for-outcome": Scenario(guards.FinishWithoutSuccess),
    "rescind-checks-activity-arguments": Scenario(arguments.RentForDecimals),
    "rescind-notes-retries": Scenario(scenario_retry_notes.RentLocker),
    "rescind-retries-all-clear": Scenario(
        PublishAndFail,
        _waive_during_outage,
        plugin={"alerts": [_PAGER], "pace": Pace(alert_for=timedelta(seconds=10))},
    ),
    "rescind-shows-failed-reads": Scenario(guards.ReadMissingLabel),
}
