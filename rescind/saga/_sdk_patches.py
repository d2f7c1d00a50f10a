"""Enables the workflow instance patch for workflows that have a saga."""

from rescind._temporal_compat import redirect_failures_to_awaiters
from rescind.protocol._checkpoint import HEADER
from rescind.saga._saga import QUERY


def raise_where_awaited() -> None:
    """Let an open or inherited saga unwind after errors for which the SDK would run no `finally`."""
    redirect_failures_to_awaiters(query=QUERY, header=HEADER)
