"""Parses the durations and times that people write in flags, variables and input files."""

import re
from datetime import UTC, datetime, timedelta
from decimal import Decimal

_PART = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,2})?) ?([a-z]+) ?")
_UNITS = {
    "ms millisecond milliseconds": Decimal("0.001"),
    "s sec secs second seconds": Decimal(1),
    "m min mins minute minutes": Decimal(60),
    "h hr hrs hour hours": Decimal(3_600),
    "d day days": Decimal(86_400),
    "w week weeks": Decimal(604_800),
}
_SECONDS = {name: seconds for names, seconds in _UNITS.items() for name in names.split()}


def parse_duration(text: str) -> timedelta | None:
    """Return a duration such as `90s`, `5 min` or `1h30m`, or None. `5M` is none, because it may mean months."""
    words = " ".join(text.lower().split())
    parts = _PART.findall(words)
    if not parts or _PART.sub("", words) or re.search(r"M(?![A-Za-z])", text):
        return None
    try:
        return timedelta(seconds=float(sum(Decimal(count) * _SECONDS[unit] for count, unit in parts)))
    except KeyError, OverflowError:
        return None


def parse_age(text: str) -> timedelta | datetime:
    """Parse a duration or an ISO 8601 time, or raise `ValueError`. The default zone is UTC."""
    if (age := parse_duration(text)) is not None:
        return age
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        message = "expected an age such as 90d, 12h, 30m (minutes) or 0s, or a date such as 2026-01-31"
        raise ValueError(message) from None
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


def parse_time(text: str) -> datetime | None:
    """Return the time that an age or an ISO 8601 time stands for, or None for no text, or raise `ValueError`."""
    if not text:
        return None
    age = parse_age(text)
    if isinstance(age, datetime):
        return age
    now = datetime.now(UTC)
    return now - min(age, now - datetime.fromtimestamp(0, UTC))
