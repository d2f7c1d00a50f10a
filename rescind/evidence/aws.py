"""Error classifier for boto3, based on the HTTP status and the AWS error code.

Sources: S3's "error best practices" state that a request that returned InternalError may have been processed, and do
not rule that out for SlowDown, also a 5xx. botocore's `httpsession.py` and urllib3's `connection.py` show when each
connection error is raised.
"""

import ssl
from collections.abc import Iterator
from typing import Any

from botocore import exceptions

from rescind.evidence._classification import NOTHING, REFUSED, UNKNOWN, Evidence
from rescind.evidence._http_status import proves_status

_THROTTLING_CODES = frozenset(
    {
        "BandwidthLimitExceeded",
        "EC2ThrottledException",
        "LimitExceededException",
        "PriorRequestNotComplete",
        "ProvisionedThroughputExceededException",
        "RequestLimitExceeded",
        "RequestThrottled",
        "RequestThrottledException",
        "SlowDown",
        "ThrottledException",
        "Throttling",
        "ThrottlingException",
        "TooManyRequestsException",
        "TransactionInProgressException",
    }
)
"""Codes that botocore treats as throttling. With a status below 500, the request was not processed."""


_UNKNOWN_OUTCOME_CODES = frozenset({"RequestTimeout", "RequestTimeoutException", "OperationAborted"})
"""Returned with 400 or 409. RequestTimeout means that the server stopped reading, possibly mid-request."""


_TRANSIENT_UNSENT_ERRORS = (
    exceptions.EndpointConnectionError,  # raised while opening the socket: refused, unreachable or DNS failure
    exceptions.ConnectTimeoutError,  # the TCP handshake timed out before any request data was written
    exceptions.ProxyConnectionError,  # urllib3 raises this only before it has connected to the proxy
    exceptions.CredentialRetrievalError,
    exceptions.TokenRetrievalError,
    exceptions.MetadataRetrievalError,
)


_PERMANENT_UNSENT_ERRORS = (
    exceptions.ParamValidationError,
    exceptions.NoCredentialsError,
    exceptions.PartialCredentialsError,
    exceptions.NoRegionError,
    exceptions.InvalidRegionError,
    exceptions.ProfileNotFound,
    exceptions.ConfigNotFound,
    exceptions.ConfigParseError,
    exceptions.InvalidEndpointConfigurationError,
    exceptions.UnknownServiceError,
)


def proves(error: BaseException) -> Evidence | None:
    """Classify a boto3 error. Return None for any other error.

    The result covers only the failed request. An activity that sends several must account for the earlier ones.
    """
    if isinstance(error, exceptions.ClientError):
        return _classify_response(error.response)
    if not isinstance(error, exceptions.BotoCoreError):
        return None
    if isinstance(error, _TRANSIENT_UNSENT_ERRORS):
        return NOTHING
    if isinstance(error, _PERMANENT_UNSENT_ERRORS) or any(
        isinstance(cause, ssl.SSLCertVerificationError) for cause in _iter_wrapped_errors(error)
    ):
        return REFUSED
    return UNKNOWN


def _classify_response(response: Any) -> Evidence:
    code = str(response.get("Error", {}).get("Code", ""))
    metadata = response.get("ResponseMetadata", {})
    status = int(metadata.get("HTTPStatusCode", 500))
    wait = proves_status(status, metadata.get("HTTPHeaders", {})).retry_after
    if status in (408, 409) or status >= 500 or status < 300 or code in _UNKNOWN_OUTCOME_CODES:
        return UNKNOWN.after(wait)
    if status in (425, 429) or code in _THROTTLING_CODES:
        return NOTHING.after(wait)
    return REFUSED


def _iter_wrapped_errors(error: BaseException) -> Iterator[BaseException]:
    """Yield the error and the errors it wraps: botocore uses `kwargs`, urllib3 uses `reason` or `__cause__`."""
    pending, seen = [error], set[int]()
    while pending:
        current = pending.pop()
        if id(current) in seen:
            continue
        seen.add(id(current))
        yield current
        wrapped = getattr(current, "kwargs", {}).get("error")
        inner = (wrapped, getattr(current, "reason", None), current.__cause__)
        pending.extend(cause for cause in (*inner, *current.args) if isinstance(cause, BaseException))
