"""Simulates AWS's eventual consistency: a read after a write may return the previous state."""

import re
import time
from typing import Any, TypeAlias

Answer: TypeAlias = tuple[bytes, str, list[tuple[str, str]]]

_LATE = re.compile(
    r"HEAD /[^/ ]+/? \0|GET /(\?\S*)? \0"
    r"|POST / \S*(DescribeServices|ListTaskDefinitions|Action=DescribeInstances\S*InstanceId)"
)
"""Eventually consistent reads of S3 buckets (never objects), ECS and single EC2 instances."""

_RECKONS_WITH = re.compile(r"\blate/([0-9.]+)")
"""A User-Agent marker: the seconds of staleness a client tolerates. Only such clients get stale reads."""


class Lag:
    """Caches responses for half of the client's consistency window."""

    def __init__(self) -> None:
        self._given: dict[str, tuple[float, Answer]] = {}

    def earlier(self, environ: dict[str, Any], body: bytes) -> Answer | None:
        """Return the unexpired response to the same request from the same client, if any."""
        now = time.monotonic()
        self._given = {key: cached for key, cached in self._given.items() if now < cached[0]}
        cached = self._given.get(_line(environ, body))
        return cached[1] if cached else None

    def keep(self, environ: dict[str, Any], body: bytes, response: Answer) -> None:
        """Cache an eventually consistent read unless it is already cached."""
        window = _RECKONS_WITH.search(environ.get("HTTP_USER_AGENT", ""))
        if window and float(window[1]) and _LATE.match(key := _line(environ, body)):
            self._given.setdefault(key, (time.monotonic() + float(window[1]) / 2, response))


def _line(environ: dict[str, Any], body: bytes) -> str:
    query = environ.get("QUERY_STRING")
    target = environ.get("PATH_INFO", "") + (f"?{query}" if query else "")
    fields = (
        environ["REQUEST_METHOD"],
        target,
        environ.get("HTTP_X_AMZ_TARGET", ""),
        body.decode(errors="replace"),
    )
    return " ".join([*filter(None, fields), "\0", environ.get("HTTP_USER_AGENT", "")])
