"""Error classifier for boto3, based on the HTTP status and the AWS error code.

- No effect, not retried: 403 AccessDenied; 404 NoSuchBucket.
- No effect, retried: connection refused; no such host; connect timeout; 400 Throttling; 429 TooManyRequestsException.
- Unknown, retried: connection dropped before a response; read timeout; 400 RequestTimeout; 409 BucketNotEmpty; 500
  InternalError; 503 SlowDown.

The outcome is also unknown after boto3's own retry, even of a refused connection. To turn retries off, set
`total_max_attempts` to 1. S3's redirect to a bucket's region does not count as a retry. A transfer's error,
such as `S3UploadFailedError`, is classified by the error inside it.

Sources: S3's "error best practices" state that a request that returned InternalError may have been processed, and do
not rule that out for SlowDown, also a 5xx. botocore's `httpsession.py` and urllib3's `connection.py` show when each
connection error is raised. Its `endpoint.py` counts a call's requests.
"""

import ssl
from collections.abc import Iterator
from typing import Any

from botocore import exceptions

from rescind.evidence._classification import NOTHING, REFUSED, UNKNOWN, Evidence, cover_whole_call
from rescind.evidence._exception_utils import list_frames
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


_TRANSFER_ERROR_MODULES = ("boto3.exceptions", "s3transfer.exceptions")

_FIRST_TRANSFER_OPERATIONS = frozenset(
    {"CopyObject", "CreateMultipartUpload", "DeleteObject", "GetObject", "HeadObject", "PutObject"}
)
"""The operations of a managed transfer that follow no write."""


def proves(error: BaseException) -> Evidence | None:
    """Classify a boto3 error. Return None for any other error.

    After boto3's own retry, or an earlier write of the same transfer or batch, the outcome is unknown. An activity that
    makes several calls must account for the earlier ones.
    """
    error = _unwrap_transfer_error(error)
    if (evidence := _classify_request(error)) is None:
        return None
    is_first = not (_was_resent(error) or _follows_other_writes(error))
    return cover_whole_call(evidence, is_first_request=is_first)


def _unwrap_transfer_error(error: BaseException) -> BaseException:
    """Return the error that a managed transfer caught and replaced, as `upload_file` does with a `ClientError`."""
    inner = error.__context__
    if type(error).__module__ not in _TRANSFER_ERROR_MODULES or inner is None or inner.__traceback__ is None:
        return error
    # Any other context is an earlier error that the application was handling when it started the transfer.
    is_replaced = inner.__traceback__.tb_frame in list_frames(error, "boto3", "s3transfer")[-1:]
    return _unwrap_transfer_error(inner) if is_replaced else error


def _was_resent(error: BaseException) -> bool:
    """Return whether the request may have been sent before, other than to an S3 region that redirected it."""
    context: Any = _find_call_variable(error, "request_context") or {}
    if attempts := context.get("retries", {}).get("attempt"):
        return bool(attempts > 1 + bool(context.get("s3_redirect", {}).get("redirected")))
    if isinstance(error, exceptions.ClientError):
        return bool(error.response.get("ResponseMetadata", {}).get("RetryAttempts"))
    return bool(list_frames(error, "botocore.endpoint", "aiobotocore.endpoint"))


def _follows_other_writes(error: BaseException) -> bool:
    if list_frames(error, "s3transfer"):
        return _find_call_variable(error, "operation_name") not in {None, *_FIRST_TRANSFER_OPERATIONS}
    if any(frame.f_code.co_name == "_flush" for frame in list_frames(error, "boto3.dynamodb.table")):
        return True  # a batch writer does not record whether it has flushed before
    return any(
        frame.f_locals.get("responses", True)
        for frame in list_frames(error, "boto3.resources.action")
        if frame.f_code.co_qualname.startswith("BatchAction.")
    )


def _find_call_variable(error: BaseException, name: str) -> Any:
    """Read a variable of the outermost API call. Inner ones fetch credentials or a bucket's region."""
    frames = list_frames(error, "botocore.client", "aiobotocore.client")
    return next(
        (frame.f_locals.get(name) for frame in frames if frame.f_code.co_name == "_make_api_call"), None
    )


def _classify_request(error: BaseException) -> Evidence | None:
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
    pending = [error]
    seen = set[int]()
    while pending:
        current = pending.pop()
        if id(current) in seen:
            continue
        seen.add(id(current))
        yield current
        wrapped = getattr(current, "kwargs", {}).get("error")
        inner = (wrapped, getattr(current, "reason", None), current.__cause__)
        pending.extend(cause for cause in (*inner, *current.args) if isinstance(cause, BaseException))
