"""The engine's fixed waits, polling intervals and timeouts, in one object that tests can shorten.

Read a field where it is used, not at import time. Defaults that users can override, and limits that are part of the
tool contract or of a stored format, stay with their code.
"""

from dataclasses import dataclass
from datetime import timedelta


@dataclass(slots=True)
class Timings:
    """Durations that no option changes."""

    # The ledger's connections
    ledger_acquire_seconds: float = 5.0
    admission_wait_seconds: float = 1.0
    """How long a new attempt waits behind other statements. Its activity's timeouts are running meanwhile."""
    max_slot_hold_seconds: float = 10.0
    """How long an attempt that was turned away keeps its activity slot, before another worker may have the task."""
    ledger_startup_seconds: float = 10.0
    ledger_reconnect_seconds: float = 0.5
    ledger_resend_seconds: float = 0.2
    outage_grace_seconds: float = 2.0
    """How long after an outage retries wait, so that all workers can first record the outcomes that they hold."""
    attempt_memory_seconds: float = 300
    """How long an ended attempt is kept while the ledger is reachable. A forgotten attempt is doubted."""
    quick_step_memory_seconds: float = 60
    """The same for a successful quick step, whose request is not in the history."""
    gauge_interval_seconds: float = 15.0
    outage_log_seconds: float = 30.0
    """The interval between the log lines of one outage, whether of the ledger, Temporal or a lookup."""

    # A worker's startup
    startup_wait_seconds: float = 2.0
    """How long a worker waits for a startup task that does not respond. The task continues in the background."""
    max_ledger_check_delay_seconds: float = 5.0
    max_startup_delay_seconds: float = 60.0
    client_poll_seconds: float = 0.5
    """How soon the companions and system workers notice that a worker's client was replaced."""

    # Attempts and lookups
    heartbeat_timeout: timedelta = timedelta(seconds=10)
    """Activities heartbeat three times within this period."""
    in_flight_poll_seconds: float = 5.0
    """Polling interval for an attempt in flight. A long wait backs off to a sixtieth of its length."""
    lookup_retry_seconds: float = 300.0
    """How long a failing lookup is retried. Long enough to outlast a provider's restart or failover."""
    brief_lookup_retry_seconds: float = 8.0
    """The same while an operator or a test waits for the answer."""
    own_error_retry_seconds: float = 290.0
    """How long a call that fails after its write is retried. That ends before its saga counts as stalled."""
    trial_baseline_seconds: float = 1.0
    """The time for the baseline of a lookup that is expected to search by key, but may not."""
    pending_alert_delay: timedelta = timedelta(minutes=5)
    """How long a pending pivot can take to settle or be declined before an operator is told."""
    max_lookup_poll_seconds: float = 10.0
    max_in_flight_wait_seconds: float = 60
    """Longest wait for an in-flight attempt of a tool without a lookup. A later report is still recorded."""
    min_lease_seconds: float = 10.0
    """How far an attempt's in-flight deadline is moved at least, while its code runs beyond its timeout."""
    max_lease_seconds: float = 300
    """How far at most, which bounds the wait if its worker then dies."""
    default_provider_delay_seconds: float = 30
    """How long after an unknown outcome "not found" proves nothing, without `max_provider_delay`."""
    default_verify_seconds: float = 60
    """How long a lookup may still find an effect after its compensation returned, without `verify_within`."""
    min_verify_poll_seconds: float = 0.5
    max_verify_poll_seconds: float = 300
    remote_baseline_seconds: float = 10.0
    """The time for the lookup before a call. It must fit into a tool's default timeout."""
    attempt_describe_timeout: timedelta = timedelta(seconds=2)
    open_saga_query_timeout: timedelta = timedelta(seconds=3)
    workflow_describe_timeout: timedelta = timedelta(seconds=5)
    search_attribute_timeout: timedelta = timedelta(seconds=2)
    """Kept short so that a slow visibility store does not delay an undo."""
    search_attribute_cache_seconds: float = 30
    """Many sagas unwind at once during an outage, and Temporal Cloud rate-limits visibility queries."""

    # Waits past a pivot
    max_waiting_poll_seconds: float = 3600
    """A change wakes the workflow and its reconciliation, so their own polls back off this far."""
    max_pending_poll_seconds: float = 1200
    """Nothing announces that a pending payment has settled, so its lookup backs off less."""
    wake_lease_seconds: float = 10
    """When a wake-up is repeated, if its worker has died or could not reach Temporal."""

    # Locks
    neighbour_wait_seconds: float = 0.5
    """How long an attempt waits for another saga's running call before it gives up its activity slot."""
    lock_watch_seconds: float = 12.0
    """The length of one attempt. The next one renews the request, which a closed workflow thereby stops doing."""
    lock_response_timeout: timedelta = timedelta(seconds=3)
    min_lock_poll_seconds: float = 0.025
    max_lock_poll_seconds: float = 0.5
    lock_poll_seconds_per_waiter: float = 0.05
    lock_holder_recovery_seconds: float = 2.0

    # Workflow code
    initial_child_poll_interval: timedelta = timedelta(seconds=30)
    max_child_poll_interval: timedelta = timedelta(hours=1)
    """The interval doubles up to this limit: two events for a short child, about 200 a day for a long one."""
    child_close_grace: timedelta = timedelta(seconds=10)
    notice_start_to_close: timedelta = timedelta(seconds=15)
    notice_schedule_to_close: timedelta = timedelta(seconds=60)
    """Limits how long a notice keeps the workflow open. The report is already in the ledger by then."""
    remote_scheduling_margin: timedelta = timedelta(seconds=3)
    """The call must be scheduled this soon after it is recorded, or it could outlast its in-flight deadline."""
    local_retry_threshold: timedelta = timedelta(seconds=1)
    """A longer retry backoff uses a timer, which ends the workflow task."""
    max_workflow_task_seconds: float = 1.0
    """Cancellations, signals and timers are delayed until the workflow task ends."""
    worker_wait: timedelta = timedelta(minutes=1)
    """How long a recovery waits for a worker on another task queue. Long enough for a restart."""
    deploy_retry_interval: timedelta = timedelta(seconds=15)
    """A worker that has the plugin but lacks the declaration gets ten minutes to be replaced."""
    late_call_wait: timedelta = timedelta(seconds=10)
    """How long an alert about calls without an undo waits for more, while their block or its undo is running."""
    undo_restart_delay: timedelta = timedelta(seconds=10)

    # Models
    busy_model_seconds: float = 270
    """How long a busy model's failure starts another wait. The last one ends before the saga counts as stalled."""

    # Alerts
    all_clear_grace_seconds: float = 10
    """How long an all-clear can hold back its saga's next alert."""
    alert_delivery_seconds: float = 20
    """How long a channel's server can take to answer. The activity has 30 seconds."""
    alert_slot_seconds: float = 0.2
    """How long a delivery keeps its activity slot, before it continues without one."""

    # Recovery
    max_worker_poll_interval: timedelta = timedelta(seconds=75)
    """An idle worker starts a new long poll about once a minute."""
    takeover_retry_delay: timedelta = timedelta(seconds=5)
    min_requested_retry_interval: timedelta = timedelta(seconds=10)
    sweep_query_seconds: float = 10
    """How long one page of a sweep queries the workflows of a task queue. The others are left to the next sweep."""
    sweep_delete_timeout: timedelta = timedelta(seconds=5)
    claim_query_timeout: timedelta = timedelta(seconds=15)
    """Long enough for a busy worker to respond."""
    history_read_seconds: float = 25
    """How long an undo reads a saga's histories, including that query. It must fit into the claim's 30 seconds."""
    caller_query_timeout: timedelta = timedelta(seconds=3)
    preview_lookup_timeout: timedelta = timedelta(seconds=10)
    preview_worker_wait: timedelta = timedelta(seconds=15)
    undo_approval_timeout: timedelta = timedelta(days=1)
    max_undo_queue_seconds: float = 30
    """An undo whose task waits this long for a worker is reported, unless `no_progress_after` is shorter."""
    progress_poll_seconds: float = 2
    max_repair_seconds: float = 60
    unswept_namespace_age: timedelta = timedelta(hours=1)
    """Another namespace with unfinished sagas is reported if it has not been swept for this long."""
    own_reconciliation_seconds: float = 30
    """How long a running workflow has to start its own reconciliation, which a rollback does only at its end."""

    # Failover
    failover_poll_seconds: float = 2.0
    failover_paused_poll_seconds: float = 0.5
    failover_report_seconds: float = 3.0
    """How long a repair waits for the other workers, and for Temporal's visibility store."""
    failover_retry_seconds: float = 12.0
    """Longer than the lease, so that another worker takes over after a failed repair."""
    tool_settings_seconds: float = 30.0

    # Companion queues
    route_refresh_seconds: float = 2.0
    min_stranded_check_seconds: float = 1.0
    max_stranded_check_seconds: float = 15.0
    max_stranded_scan_seconds: float = 600.0
    max_backlog_poll_gap: timedelta = timedelta(seconds=15)
    """While a queue has a backlog, a worker with a free slot polls it continuously."""

    # Identity
    login_keys_cache_seconds: float = 300.0
    min_login_keys_refresh_seconds: float = 5.0
    """An unknown key causes a refresh, but invalid tokens must not flood the provider."""
    login_keys_fetch_seconds: float = 6.0
    ssh_verify_seconds: float = 3.0


TIMINGS = Timings()
