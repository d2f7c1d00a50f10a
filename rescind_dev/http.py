"""HTTP requests to local servers, bypassing any configured proxy."""

import json
import urllib.error
import urllib.request
from collections.abc import Mapping
from typing import Any

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def ask(url: str, body: Mapping[str, Any] | None = None, *, seconds: float = 5) -> Any:
    """GET `url`, or POST `body` to it. Return the JSON response, or None on any failure."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})  # noqa: S310 - loopback
    try:
        with DIRECT.open(request, timeout=seconds) as response:
            return json.loads(response.read() or b"null")
    except OSError, ValueError, urllib.error.HTTPError:
        return None
