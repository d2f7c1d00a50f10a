"""Answers that are as old as AWS's may be: what is read right after a write can be what was there before it."""

import re
import time
from typing import Any, TypeAlias

Answer: TypeAlias = tuple[bytes, str, list[tuple[str, str]]]

_LATE = re.compile(
    r"HEAD /[^/ ]+/? \0|GET /(\?\S*)? \0"
    r"|POST / \S*(DescribeServices|ListTaskDefinitions|Action=DescribeInstances\S*InstanceId)"
)
"""Reads that S3 (of buckets; never of objects), ECS and EC2 (here of single instances) call eventually consistent."""

_RECKONS_WITH = re.compile(r"\blate/([0-9.]+)")
"""In a client's name: for how many seconds it reckons with old answers. It gets such for half of them, and others "
"none."""


class Lag:
    """The last answers to such reads; the same is answered again for as long as it is young enough."""

    def __init__(self) -> None:
        self._given: dict[str, tuple[float, Answer]] = {}

    def earlier(self, environ: dict[str, Any], body: bytes) -> Answer | None:
        """The answer that the same request of the same client had a moment ago."""
        now = time.monotonic()
        self._given = {line: given for line, given in self._given.items() if now < given[0]}
        given = self._given.get(_line(environ, body))
        return given[1] if given else None

    def keep(self, environ: dict[str, Any], body: bytes, answer: Answer) -> None:
        """Keeps the first answer of a while."""
        reckons = _RECKONS_WITH.search(environ.get("HTTP_USER_AGENT", ""))
        if reckons and float(reckons[1]) and _LATE.match(line := _line(environ, body)):
            self._given.setdefault(line, (time.monotonic() + float(reckons[1]) / 2, answer))


def _line(environ: dict[str, Any], body: bytes) -> str:
    """The request and who sent it, in a line; all that tells one read from another."""
    query = environ.get("QUERY_STRING")
    target = environ.get("PATH_INFO", "") + (f"?{query}" if query else "")
    words = (
        environ["REQUEST_METHOD"],
        target,
        environ.get("HTTP_X_AMZ_TARGET", ""),
        body.decode(errors="replace"),
    )
    return " ".join([*filter(None, words), "\0", environ.get("HTTP_USER_AGENT", "")])
