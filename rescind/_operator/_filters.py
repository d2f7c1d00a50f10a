"""Parses the ages and times by which operators select sagas."""

import re
from datetime import UTC, datetime, timedelta

REFERENCE_HINT = (
    "A reference matches in full, or by a word of it that contains a digit. "
    "In an encrypted ledger, the search needs RESCIND_KEYS."
)

_SECONDS_PER_UNIT = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def parse_time(text: str) -> datetime | None:
    """Return the time that an age or an ISO 8601 time stands for, or raise `ValueError`."""
    if not text:
        return None
    age = parse_age(text)
    if isinstance(age, datetime):
        return age
    now = datetime.now(UTC)
    return now - min(age, now - datetime.fromtimestamp(0, UTC))


def parse_age(text: str) -> timedelta | datetime:
    """Parse an age with a unit, or an ISO 8601 time in the past, or raise `ValueError`. The default zone is UTC."""
    if age := re.fullmatch(r"([0-9]{1,9})([smhd])", text):
        return timedelta(seconds=int(age[1]) * _SECONDS_PER_UNIT[age[2]])
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        message = "expected an age such as 90d, 12h, 30m (minutes) or 0s, or a date such as 2026-01-31"
        raise ValueError(message) from None
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
