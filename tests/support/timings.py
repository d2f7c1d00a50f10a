"""Shortens the engine's polling intervals and backoffs in every test, by one factor.

Deadlines keep their real values, because a shorter one would fail on a busy machine. A test of a deadline sets that one
field of `TIMINGS` itself.
"""

from rescind._core._timings import TIMINGS, Timings

FACTOR = 0.2
POLLS_AND_BACKOFFS = (
    "all_clear_grace_seconds",
    "deploy_retry_interval",
    "failover_paused_poll_seconds",
    "failover_poll_seconds",
    "in_flight_poll_seconds",
    "initial_child_poll_interval",
    "ledger_reconnect_seconds",
    "ledger_resend_seconds",
    "lock_holder_recovery_seconds",
    "max_lock_poll_seconds",
    "min_verify_poll_seconds",
    "takeover_retry_delay",
    "undo_restart_delay",
)


def shorten_waits() -> None:
    """Apply the factor in this process."""
    for name in POLLS_AND_BACKOFFS:
        setattr(TIMINGS, name, getattr(Timings(), name) * FACTOR)
    TIMINGS.default_provider_delay_seconds = 0  # a test of late requests restores it
    TIMINGS.lookup_retry_seconds = 8  # a test of an outage restores it
    TIMINGS.startup_wait_seconds = 30  # on a busy machine, a test's first step must not be held and retried
