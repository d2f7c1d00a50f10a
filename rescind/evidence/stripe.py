"""Error classifier for the Stripe client, based on the HTTP status or the underlying connection error.

- No effect, not retried: 400 invalid_request_error; 400 idempotency_error; 401 wrong key; 402 card_error; 404
  resource_missing.
- No effect, retried: connection refused.
- No effect, retried after the given delay: 429, Retry-After.
- Unknown, retried: connection dropped before a response; read timeout; 409 key in use; 500 api_error.

The outcome is also unknown after the client's own retry, which `max_network_retries=0` turns off. If the client's
telemetry does not give the number of retries, only a 400, 402 or 404 to a POST proves no effect.

Sources: Stripe's API reference, "Errors" and "Idempotent requests" (a key still in use returns 409; a key reused with
other parameters returns 400 and has no effect), and "Advanced error handling" (rate limits and authentication come
before the idempotency layer). The client keeps the error of requests or httpx as the cause.
"""

import sys
from collections.abc import Mapping
from contextvars import Context, copy_context
from typing import Any

import stripe

from rescind.evidence._classification import NOTHING, Evidence, cover_whole_call
from rescind.evidence._exception_utils import list_frames
from rescind.evidence._http_status import proves_status
from rescind.evidence._requests_errors import follows_other_request, has_failed_to_connect
from rescind.evidence.http import proves as http_proves

_REPLAYED_STATUSES = (400, 402, 404)
"""The client resends a POST with its idempotency key, so every copy of the request got this answer or none."""


def proves(error: BaseException) -> Evidence | None:
    """Classify a Stripe client error. Return None if it is inconclusive.

    The outcome is unknown if the client may have retried a request that took effect.
    """
    if not isinstance(error, stripe.StripeError):
        return None
    if error.http_status is not None:
        headers = {str(name).lower(): str(value) for name, value in (error.headers or {}).items()}
        evidence = proves_status(error.http_status, headers)
        return cover_whole_call(evidence, is_first_request=_answers_whole_call(error))
    frames = list_frames(error, "stripe._http_client")
    counts = [frame.f_locals["num_retries"] for frame in frames if "num_retries" in frame.f_locals]
    cause = _classify_cause(error.__cause__) if error.__cause__ is not None else None
    return cover_whole_call(cause, is_first_request=counts == [0] or not frames)


def _classify_cause(error: BaseException) -> Evidence | None:
    if has_failed_to_connect(error):
        return cover_whole_call(NOTHING, is_first_request=not follows_other_request(error))
    return http_proves(error)


def _answers_whole_call(error: stripe.StripeError) -> bool:
    frames = list_frames(error, "stripe._api_requestor")
    if not frames:
        return True  # not raised by the client
    call = frames[0].f_locals
    if not _are_retries_enabled(call):
        return True
    if (retries := _find_retry_count(error)) is not None:
        return retries == 0
    method = str(call.get("method")).lower()
    return method == "get" or (method == "post" and error.http_status in _REPLAYED_STATUSES)


def _are_retries_enabled(call: Mapping[str, Any]) -> bool:
    options: Mapping[str, Any] = call.get("options") or {}
    limit = options.get("max_network_retries")
    if limit is None:
        limit = getattr(getattr(call.get("self"), "_options", None), "max_network_retries", True)
    return bool(limit)


def _find_retry_count(error: stripe.StripeError) -> int | None:
    """Return the count that recent clients keep for their telemetry, in the context that made the call."""
    variable = getattr(sys.modules.get("stripe._request_metrics"), "_current_metrics", None)
    # A synchronous tool ran on another thread, in a context that the worker passed to it.
    values = [value for frame in list_frames(error, "rescind._core") for value in frame.f_locals.values()]
    context = next((value for value in reversed(values) if isinstance(value, Context)), copy_context())
    metrics = context.get(variable) if variable else None
    request = getattr(metrics, "request_id", None), getattr(metrics, "http_status", None)
    return getattr(metrics, "retry_count", None) if request == (error.request_id, error.http_status) else None
