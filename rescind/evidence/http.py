"""Error classifier for httpx and for HTTP status codes.

Sources: RFC 9110, 9.2.2 (a POST without a response may have been applied) and 15 (status codes); RFC 6585, 4 (429); RFC
8470, 5.2 (425: the server declined to process the request).
"""

import httpx

from rescind.evidence._classification import NOTHING, REFUSED, Evidence
from rescind.evidence._http_status import proves_status

__all__ = ["proves", "proves_status"]


_TRANSIENT_UNSENT_ERRORS = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError)
"""httpx writes the request only after the connection, including TLS and any proxy tunnel, is established."""


_INVALID_URL_ERRORS = (httpx.UnsupportedProtocol, httpx.InvalidURL)


def proves(error: BaseException) -> Evidence | None:
    """Classify an httpx error. Return None if it is inconclusive."""
    if isinstance(error, httpx.HTTPStatusError):
        return proves_status(error.response.status_code, error.response.headers)
    if isinstance(error, _INVALID_URL_ERRORS):
        return REFUSED
    return NOTHING if isinstance(error, _TRANSIENT_UNSENT_ERRORS) else None
