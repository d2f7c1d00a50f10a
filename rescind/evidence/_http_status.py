"""What an HTTP status proves, whatever the client."""

from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from rescind.evidence._classification import NOTHING, REFUSED, UNKNOWN, Evidence

_LONGEST = 86_400.0
"""Seconds that a provider can have us wait: one that says a year would keep a saga open for as long."""


def proves_status(status: int, headers: Mapping[str, str]) -> Evidence:
    """What an answer that is no success proves: 4xx is a refusal, except where it says or may mean otherwise.

    Args:
        status: The status code. A 3xx proves nothing: 303 is what a server says after it has acted.
        headers: The answer's headers, in a mapping that takes names in lower case; Retry-After is read,
            in either of its forms.
    """
    wait = _retry_after(headers.get("retry-after"))
    if status in (425, 429):
        return NOTHING.after(wait)
    if status in (408, 409) or not 400 <= status < 500:
        return UNKNOWN.after(wait)
    return REFUSED


def _retry_after(value: str | None) -> float | None:
    """Seconds from now, a day at most, or None where the header is missing or can't be read."""
    if value is None:
        return None
    if value.strip().isascii() and value.strip().isdigit():
        return min(float(value), _LONGEST)
    try:
        at = parsedate_to_datetime(value)
    except ValueError:
        return None
    if at.tzinfo is None:  # asctime's form names no zone, and means UTC (RFC 2068, 3.3.1)
        at = at.replace(tzinfo=UTC)
    return min(max(0.0, (at - datetime.now(UTC)).total_seconds()), _LONGEST)
