"""Client-independent classification of HTTP status codes."""

from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from rescind.evidence._classification import NOTHING, REFUSED, UNKNOWN, Evidence

_MAX_RETRY_AFTER_SECONDS = 86_400.0
"""Caps Retry-After, so that a provider cannot keep a saga open indefinitely."""


def proves_status(status: int, headers: Mapping[str, str]) -> Evidence:
    """Classify an HTTP error status. A 4xx is a permanent rejection, except for 408, 409, 425 and 429.

    Args:
        status: The status code. A 3xx leaves the outcome unknown, because servers send 303 after acting.
        headers: Response headers, accessible by lowercase name. Retry-After may be a delay or a date.
    """
    wait = _parse_retry_after(headers.get("retry-after"))
    if status in (425, 429):
        return NOTHING.after(wait)
    if status in (408, 409) or not 400 <= status < 500:
        return UNKNOWN.after(wait)
    return REFUSED


def _parse_retry_after(value: str | None) -> float | None:
    """Return the delay in seconds, capped at one day, or None if the header is missing or invalid."""
    if value is None:
        return None
    if value.strip().isascii() and value.strip().isdigit():
        return min(float(value), _MAX_RETRY_AFTER_SECONDS)
    try:
        retry_at = parsedate_to_datetime(value)
    except ValueError:
        return None
    if retry_at.tzinfo is None:  # the asctime format has no zone and means UTC (RFC 2068, 3.3.1)
        retry_at = retry_at.replace(tzinfo=UTC)
    return min(max(0.0, (retry_at - datetime.now(UTC)).total_seconds()), _MAX_RETRY_AFTER_SECONDS)
