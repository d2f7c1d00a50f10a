"""Rescind's metrics, on the meter of Temporal's runtime. No label holds an ID, a resource name or payload data."""

from collections.abc import Mapping

from temporalio import activity
from temporalio.client import Client
from temporalio.common import MetricMeter
from temporalio.runtime import Runtime

COUNTERS = {
    "step_attempts": "Attempts of steps, by outcome",
    "compensation_attempts": "Attempts of compensations, by outcome",
    "ledger_errors": "Failed ledger calls",
}

GAUGES = {
    "sagas_open": "Sagas that can still run steps",
    "sagas_sealed": "Sagas whose commit waits for their workflow to complete",
    "sagas_unwinding": "Sagas that are not fully undone yet",
    "sagas_stalled": "Sagas that the sweeper found unable to make progress",
    "steps_stuck": "Steps that could not be undone",
    "steps_in_doubt": "Steps whose outcome is unknown",
    "unresolved_oldest_seconds": "Age of the oldest stuck or in-doubt step",
    "approvals_pending": "Approval requests without a decision",
    "approvals_expiring": "Approval requests in the last quarter of their time",
    "locks_held": "Locks that sagas hold",
    "locks_quarantined": "Locks kept for an unresolved step",
    "lock_waiters": "Sagas that wait for a lock",
    "lock_wait_oldest_seconds": "Longest current wait for a lock",
    "last_sweep_age_seconds": "Time since the last sweep",
    "ledger_paused": "1 while sagas are paused after a restore or failover",
    "ledger_up": "1 if this worker's last reading of the gauges succeeded",
}


class WorkerMetrics:
    """The instruments for one namespace. They do nothing unless the client's runtime exports metrics."""

    def __init__(self, client: Client, namespace_id: str) -> None:
        meter = (client.service_client.config.runtime or Runtime.default()).metric_meter
        self.namespace_id = namespace_id
        self.is_enabled = meter is not MetricMeter.noop
        meter = meter.with_additional_attributes({"namespace": client.namespace})
        self._counters = {
            name: meter.create_counter(f"rescind_{name}", text) for name, text in COUNTERS.items()
        }
        self._gauges = {
            name: meter.create_gauge_float(f"rescind_{name}", text) for name, text in GAUGES.items()
        }
        # The unit of a timedelta histogram depends on the runtime's settings, which alert rules cannot know.
        self._latency = meter.create_histogram_float(
            "rescind_ledger_call_milliseconds", "Duration of ledger calls"
        )

    def count_attempt(self, counter: str, outcome: str) -> None:
        """Count an attempt of the current activity."""
        activity_type = activity.info().activity_type if activity.in_activity() else ""
        self._counters[counter].add(1, {"activity_type": activity_type, "outcome": outcome})

    def record_ledger_call(self, operation: str, seconds: float, error_type: str | None) -> None:
        """Record the duration of a call, and its error if it failed."""
        self._latency.record(seconds * 1000, {"operation": operation})
        if error_type:
            self._counters["ledger_errors"].add(1, {"operation": operation, "error_type": error_type})

    def set_gauges(self, values: Mapping[str, float]) -> None:
        """Set gauges by name, ignoring those that only a later release defines."""
        for name in values.keys() & self._gauges.keys():
            self._gauges[name].set(float(values[name]))
