"""The engine's fixed waits, polling intervals and timeouts, in one object that tests can shorten.

Read a field where it is used, not at import time. Defaults that users can override, and limits that are part of the
tool contract or of a stored format, stay with their code.

A docstring describes the field above it. A `min_` or `initial_` field and its `max_` field bound the same duration.
`tests/support/timings.py` shortens some fields by name, and the pytest fixture replaces `lookup_retry_seconds`.
"""

from dataclasses import dataclass
from datetime import timedelta


@dataclass(slots=True)
class Timings:
    """Durations that no option changes."""

    # The ledger's connections
    ledger_acquire_seconds: float = 5.0
    """How long a statement waits for a connection from the pool."""
    admission_wait_seconds: float = 1.0
    """How long a new attempt waits behind other statements. Its activity's timeouts are running meanwhile."""
    max_slot_hold_seconds: float = 10.0
    """How long an attempt that was turned away keeps its activity slot, before another worker may have the task."""
    ledger_startup_seconds: float = 10.0
    """How long a new pool waits for its first connection, unless the DSN's hosts need longer to time out."""
    ledger_reconnect_seconds: float = 0.5
    """The pause before another attempt to connect. A startup task's backoff also starts from this value."""
    ledger_resend_seconds: float = 0.2
    """The pause before a worker repeats a write that the ledger did not confirm."""
    outage_grace_seconds: float = 2.0
    """How long after an outage retries wait, so that all workers can first record the outcomes that they hold."""
    attempt_memory_seconds: float = 300
    """How long a worker remembers an ended attempt for a failover repair, while the ledger is reachable.

    A repair treats the outcome of a forgotten attempt as doubtful.
    """
    quick_step_memory_seconds: float = 60
    """How long a worker remembers a successful quick step, whose request is not in the history."""
    gauge_interval_seconds: float = 15.0
    """How often a worker reads the values of its gauges from the ledger."""
    outage_log_seconds: float = 30.0
    """The interval between the log lines of one outage, whether of the ledger, Temporal or a lookup."""

    # The event loop
    loop_sample_seconds: float = 0.5
    """How often a worker measures its event loop's lag, and how often an internal activity then heartbeats."""
    min_loop_lag_seconds: float = 0.3
    """How late the loop must run to count as blocked. The fixed limits suffice below that."""

    # A worker's startup
    startup_wait_seconds: float = 2.0
    """How long a worker waits for a startup task that does not respond. The task continues in the background."""
    max_ledger_check_delay_seconds: float = 5.0
    """The longest pause between attempts to check the ledger at startup. Sagas wait until the check has passed."""
    max_startup_delay_seconds: float = 60.0
    """The longest pause between attempts of the other startup tasks.

    It is also the interval at which a worker considers an alert about a held ledger, or retries an unusable new client.
    """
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
    """How long a failing lookup is retried while an operator or a test waits for the answer."""
    own_error_retry_seconds: float = 290.0
    """How long a call that fails after its write is retried. That ends before its saga counts as stalled."""
    decline_lookup_seconds: float = 5.0
    """The timeout of the lookup that checks a decline, which the workflow waits for."""
    key_lifetime_seconds: float = 24 * 3600
    """How long a provider is trusted to remember an idempotency key. Stripe promises this much."""
    pending_alert_delay: timedelta = timedelta(minutes=5)
    """How long a pending pivot can take to settle or be declined before an operator is told."""
    max_lookup_poll_seconds: float = 10.0
    """The longest pause between retries of a failing lookup."""
    max_in_flight_wait_seconds: float = 60
    """Longest wait for an in-flight attempt of a tool without a lookup. A later report is still recorded."""
    min_lease_seconds: float = 10.0
    """How far an attempt's in-flight deadline is moved at least, while its code runs beyond its timeout."""
    max_lease_seconds: float = 300
    """How far that deadline is moved at most, which bounds the wait if the attempt's worker then dies."""
    default_provider_delay_seconds: float = 30
    """How long after an unknown outcome "not found" proves nothing, without `max_provider_delay`."""
    default_verify_seconds: float = 60
    """How long a lookup may still find an effect after its compensation returned, without `verify_within`."""
    min_verify_poll_seconds: float = 0.5
    """The shortest pause between lookups that verify a compensation, and between retries of a failing lookup."""
    max_verify_poll_seconds: float = 300
    """The longest pause between lookups that verify a compensation."""
    remote_baseline_seconds: float = 10.0
    """The time for the lookup before a call. It must fit into a tool's default timeout."""
    attempt_describe_timeout: timedelta = timedelta(seconds=2)
    """The timeout for reading the failure of an activity's previous attempt from Temporal."""
    open_saga_query_timeout: timedelta = timedelta(seconds=3)
    """The timeout of the query that asks a workflow whether it has a saga open, and of the history read before it."""
    workflow_describe_timeout: timedelta = timedelta(seconds=5)
    """The timeout of short reads from Temporal, such as the description of a workflow or a task queue."""
    search_attribute_timeout: timedelta = timedelta(seconds=2)
    """The timeout of a probing visibility query. It is short so that a slow store does not delay an undo."""
    search_attribute_cache_seconds: float = 30
    """How long the result of the probe for a search attribute is reused.

    Many sagas unwind concurrently during an outage, and Temporal Cloud rate-limits visibility queries.
    """

    # Waits past a pivot
    max_waiting_poll_seconds: float = 3600
    """The longest pause between polls of a waiting workflow or its reconciliation. A change wakes them sooner."""
    max_pending_poll_seconds: float = 1200
    """The longest pause between lookups of a pending step. It is shorter, because nothing announces its outcome."""
    wake_lease_seconds: float = 10
    """The time after which a wake-up is repeated, if its worker has died or could not reach Temporal."""

    # Locks
    neighbour_wait_seconds: float = 0.5
    """How long an attempt waits for another saga's running call before it gives up its activity slot."""
    lock_watch_seconds: float = 12.0
    """How long one attempt of the activity that waits for a lock lasts.

    Each attempt renews the request for the lock, so the request of a closed workflow is no longer renewed.
    """
    lock_response_timeout: timedelta = timedelta(seconds=3)
    """The timeout for reporting the result of that attempt to Temporal."""
    min_lock_poll_seconds: float = 0.025
    max_lock_poll_seconds: float = 0.5
    lock_poll_seconds_per_waiter: float = 0.05
    """Added to the polling interval for each saga that is ahead in the lock's queue."""
    lock_holder_recovery_seconds: float = 2.0
    """How often the first saga in a lock's queue checks whether the holder needs to be recovered."""

    # Workflow code
    initial_child_poll_interval: timedelta = timedelta(seconds=30)
    max_child_poll_interval: timedelta = timedelta(hours=1)
    """The interval doubles up to this limit: two events for a short child, about 200 a day for a long one."""
    child_close_grace: timedelta = timedelta(seconds=10)
    """How long a parent still waits for a child's result after a poll has found the child closed."""
    notice_start_to_close: timedelta = timedelta(seconds=15)
    notice_schedule_to_close: timedelta = timedelta(seconds=60)
    """Limits how long a notice keeps the workflow open. The report is already in the ledger by then."""
    remote_scheduling_margin: timedelta = timedelta(seconds=3)
    """The call must be scheduled this soon after it is recorded, or it could outlast its in-flight deadline."""
    local_retry_threshold: timedelta = timedelta(seconds=1)
    """A longer retry backoff uses a timer, which ends the workflow task."""
    max_workflow_task_seconds: float = 1.0
    """How long quick steps may prolong a workflow task, which delays cancellations, signals and timers."""
    worker_wait: timedelta = timedelta(minutes=1)
    """How long a recovery waits for a worker on another task queue. Long enough for a restart."""
    deploy_retry_interval: timedelta = timedelta(seconds=15)
    """The longest pause before a retry on a worker that lacks a declaration. It gets ten minutes to be replaced."""
    late_call_wait: timedelta = timedelta(seconds=10)
    """How long an alert about calls without an undo waits for more, while their block or its undo is running."""
    undo_restart_delay: timedelta = timedelta(seconds=10)
    """The pause before a saga starts its undo workflow again, if that was stopped or another one is running."""

    # Models
    busy_model_seconds: float = 270
    """How long a busy model is retried. The last wait must end before the saga counts as stalled."""

    # Alerts
    all_clear_grace_seconds: float = 10
    """How long an all-clear can hold back its saga's next alert."""
    alert_delivery_seconds: float = 20
    """How long a channel's server can take to answer. The activity has 30 seconds."""
    alert_slot_seconds: float = 0.2
    """How long a delivery keeps its activity slot, before it continues without one."""

    # Recovery
    max_worker_poll_interval: timedelta = timedelta(seconds=75)
    """How old a worker's last poll can be while it counts as present. An idle worker polls about once a minute."""
    takeover_retry_delay: timedelta = timedelta(seconds=5)
    """The pause before a retry, after another workflow took the saga over or Temporal did not confirm a reset."""
    min_requested_retry_interval: timedelta = timedelta(seconds=10)
    """How often a request can bring a reconciliation's next retry forward."""
    sweep_query_seconds: float = 10
    """How long one page of a sweep queries the workflows of a task queue. The others are left to the next sweep."""
    sweep_delete_timeout: timedelta = timedelta(seconds=5)
    """The timeout for deleting a workflow execution that is no longer needed, such as that of an idle sweep."""
    claim_query_timeout: timedelta = timedelta(seconds=15)
    """The timeout of an undo's query to the saga's workflow. It is long enough for a busy worker to respond."""
    history_read_seconds: float = 25
    """How long an undo reads a saga's histories, including that query. It must fit into the claim's 30 seconds."""
    caller_query_timeout: timedelta = timedelta(seconds=3)
    """The timeout of a query to a saga's workflow that must be quick, because a caller or a saga waits for it."""
    preview_lookup_timeout: timedelta = timedelta(seconds=10)
    """The longest time for one lookup in the preview of an undo."""
    preview_worker_wait: timedelta = timedelta(seconds=15)
    """How long a preview waits for a worker on a step's task queue."""
    undo_approval_timeout: timedelta = timedelta(days=1)
    """How long an undo that needs approval waits for it."""
    max_undo_queue_seconds: float = 30
    """An undo whose task waits this long for a worker is reported, unless `no_progress_after` is shorter."""
    progress_poll_seconds: float = 2
    """How long a wait, such as for a lock or a worker, must have lasted before a report counts it."""
    max_repair_seconds: float = 60
    """The sweeper reports a failover repair that has paused the ledger for longer than this."""
    unswept_namespace_age: timedelta = timedelta(hours=1)
    """Another namespace with unfinished sagas is reported if it has not been swept for this long."""
    own_reconciliation_seconds: float = 30
    """How long a running workflow has to start its own reconciliation, which a rollback does only at its end."""

    quiet_retry_seconds: float = 120
    """How long the retry of a stuck undo may leave the ledger unchanged before the sweeper takes it over."""

    # Failover
    failover_poll_seconds: float = 2.0
    """How often a worker checks the ledger for a failover."""
    failover_paused_poll_seconds: float = 0.5
    """How often it checks while a repair has paused the ledger. Other short retries use this interval too."""
    failover_report_seconds: float = 3.0
    """How long a repair waits for the other workers, and for Temporal's visibility store."""
    failover_retry_seconds: float = 12.0
    """The pause after a failed repair. It is longer than the repair's lease, so that another worker takes over."""
    tool_settings_seconds: float = 30.0
    """How long a repair waits for the workers that have the tools to supply the locks of unfinished steps."""

    # Companion queues
    route_refresh_seconds: float = 2.0
    """How often a process renews its workers' routes in the ledger, and reads those of the others."""
    min_stranded_check_seconds: float = 1.0
    max_stranded_check_seconds: float = 15.0
    """The longest pause between checks of the queue that a worker does not poll, for stranded activities."""
    max_stranded_scan_seconds: float = 600.0
    """The limit of the backoff between scans of workflows that find no stranded activity."""
    max_backlog_poll_gap: timedelta = timedelta(seconds=15)
    """A queue with a backlog counts as abandoned after this long without a poll. A free worker polls continuously."""

    # Identity
    login_keys_cache_seconds: float = 300.0
    """How long the login provider's configuration and keys are reused."""
    min_login_keys_refresh_seconds: float = 5.0
    """The shortest time between fetches. An unknown key causes one, but invalid tokens must not flood the provider."""
    login_keys_fetch_seconds: float = 6.0
    """The timeout for fetching both the provider's configuration and its keys."""
    ssh_verify_seconds: float = 3.0
    """The timeout of one run of `ssh-keygen`. Verifying a proof takes up to three runs."""


TIMINGS = Timings()
