"""Simulates AWS's eventual consistency: a read after a write may return the previous state."""

import re
import time
from typing import Any, TypeAlias

WsgiResponse: TypeAlias = tuple[bytes, str, list[tuple[str, str]]]

_EVENTUALLY_CONSISTENT_READS = re.compile(
    r"HEAD /[^/ ]+/? \0|GET /(\?\S*)? \0"
    r"|POST / \S*(DescribeServices|ListTaskDefinitions|Action=DescribeInstances\S*InstanceId)"
)
"""Eventually consistent reads of S3 buckets (never objects), ECS and single EC2 instances."""

_CONSISTENCY_WINDOW_PATTERN = re.compile(r"\blate/([0-9.]+)")
"""A User-Agent marker: the seconds of staleness a client tolerates. Only such clients get stale reads."""


class StaleReadCache:
    """Caches responses for half of the client's consistency window."""

    def __init__(self) -> None:
        self._responses: dict[str, tuple[float, WsgiResponse]] = {}

    def get_response(self, environ: dict[str, Any], body: bytes) -> WsgiResponse | None:
        """Return the unexpired response to the same request from the same client, if any."""
        now = time.monotonic()
        self._responses = {key: cached for key, cached in self._responses.items() if now < cached[0]}
        cached = self._responses.get(_build_cache_key(environ, body))
        return cached[1] if cached else None

    def store_response(self, environ: dict[str, Any], body: bytes, response: WsgiResponse) -> None:
        """Cache an eventually consistent read unless it is already cached."""
        window = _CONSISTENCY_WINDOW_PATTERN.search(environ.get("HTTP_USER_AGENT", ""))
        if (
            window
            and float(window[1])
            and _EVENTUALLY_CONSISTENT_READS.match(key := _build_cache_key(environ, body))
        ):
            self._responses.setdefault(key, (time.monotonic() + float(window[1]) / 2, response))


def _build_cache_key(environ: dict[str, Any], body: bytes) -> str:
    query = environ.get("QUERY_STRING")
    target = environ.get("PATH_INFO", "") + (f"?{query}" if query else "")
    fields = (
        environ["REQUEST_METHOD"],
        target,
        environ.get("HTTP_X_AMZ_TARGET", ""),
        body.decode(errors="replace"),
    )
    return " ".join([*filter(None, fields), "\0", environ.get("HTTP_USER_AGENT", "")])
