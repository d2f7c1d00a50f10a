"""Error classifier for psycopg, psycopg2 and asyncpg, also below SQLAlchemy or Django, based on the SQLSTATE.

- No effect, not retried: 23505 unique_violation; 42P07 duplicate_table; 22001 string too long.
- No effect, retried: 40001 serialization_failure; 40P01 deadlock_detected; 55P03 lock_not_available; 57014
  query_canceled; 53300 too_many_connections.
- Unknown, retried: 57P01 admin_shutdown; XX000 internal_error; connection lost at COMMIT.

Only the tool knows whether it had sent COMMIT. Classify earlier errors with `proves_uncommitted`. Neither function sees
what `CREATE INDEX CONCURRENTLY` committed before it failed.

Sources: appendix A of the PostgreSQL manual and its protocol chapter on termination. An ERROR, even at COMMIT, means
that the transaction was rolled back. A lost connection means that only if COMMIT had not been sent.
"""

import psycopg

from rescind.evidence._classification import NOTHING, REFUSED, Evidence
from rescind.evidence._exception_utils import iter_wrapped

_RETRYABLE_SQLSTATES = frozenset(
    {
        "25P03",  # idle_in_transaction_session_timeout
        "25P04",  # transaction_timeout
        "25006",  # read_only_sql_transaction, as during a failover
        "40001",  # serialization_failure
        "40P01",  # deadlock_detected
        "53000",
        "53100",  # disk_full
        "53200",  # out_of_memory
        "53300",  # too_many_connections
        "55006",  # object_in_use
        "55P03",  # lock_not_available
        "57014",  # query_canceled, including by statement_timeout
        "57P03",  # cannot_connect_now
    }
)


_UNKNOWN_COMMIT_SQLSTATES = frozenset({"40003", "57P01", "57P02", "57P04", "57P05"})
"""The server is shutting down or reports an unknown outcome. The commit may already be durable."""


_NON_RETRYABLE_SQLSTATE_CLASSES = frozenset(
    {"0A", "0L", "0P", "21", "22", "23", "25", "26", "28"}
    | {"2B", "2D", "3D", "3F", "40", "42", "44", "54", "P0"}
)


def proves(error: BaseException) -> Evidence | None:
    """Classify an error from any statement, including COMMIT. Return None if it is inconclusive.

    The result covers the failed transaction, and none that the activity, a script or a procedure committed before it.
    Django commits each statement, unless the activity uses `transaction.atomic`.
    """
    state = get_sqlstate(error)
    if state is None or state in _UNKNOWN_COMMIT_SQLSTATES:
        return None
    if state in _RETRYABLE_SQLSTATES:
        return NOTHING
    return REFUSED if state[:2] in _NON_RETRYABLE_SQLSTATE_CLASSES else None


def get_sqlstate(error: BaseException) -> str | None:
    """Return the SQLSTATE of a driver's error, also inside a wrapper of SQLAlchemy or Django."""
    *_, error = iter_wrapped(error)
    if isinstance(error, psycopg.Error):
        return error.sqlstate
    attribute = {"psycopg2": "pgcode", "asyncpg": "sqlstate"}.get(type(error).__module__.partition(".")[0])
    return getattr(error, attribute, None) if attribute else None


def proves_uncommitted(error: psycopg.Error) -> Evidence:
    """Classify a psycopg error raised before COMMIT was sent. Such an attempt never has an effect."""
    return proves(error) or NOTHING
