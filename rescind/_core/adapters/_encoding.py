"""Turns an activity's arguments and results into JSON with the application's payload converter, and back.

Histories and the ledger store that JSON, and a request's digest covers it, so the encoding must not change.
"""

from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any, cast

from pydantic import (
    JsonValue,
)
from pydantic_core import from_json, to_json
from temporalio import activity, workflow
from temporalio.api.common.v1 import Payload
from temporalio.converter import PayloadConverter

PAYLOAD_WRAPPER_KEY = "rescind.payload"
"""Stored key that wraps the base64 payload of a value that is not JSON-serializable, such as bytes."""

SNAPSHOT_KEY = "rescind.snapshot"
"""Stored key that marks the result of a wrapped agent tool which does not have its annotated type."""


def encode_value(value: Any, converter: PayloadConverter) -> JsonValue:
    """Encode a value as JSON for the ledger and for reports."""
    payload = converter.to_payload(value)
    if len(payload.metadata) != 1:  # JSON cannot keep any metadata but the encoding
        return wrap_payload(payload)
    match payload.metadata["encoding"]:
        case b"json/plain":
            with suppress(ValueError):  # Temporal's converter can emit JSON that strict parsers reject
                return cast("JsonValue", from_json(payload.data, allow_inf_nan=False))
        case b"binary/null":
            return None
        case _:
            pass
    return wrap_payload(payload)


def wrap_payload(payload: Payload) -> JsonValue:
    """Encode a payload as an opaque JSON value."""
    return {PAYLOAD_WRAPPER_KEY: b64encode(payload.SerializeToString(deterministic=True)).decode()}


def decode_value(value: JsonValue, hint: Any, converter: PayloadConverter) -> Any:
    """Decode a value into what the activity would receive without a saga."""
    if value is None:
        return None
    wrapped = get_wrapped_payload(value)
    if wrapped is None:
        payload = Payload(metadata={"encoding": b"json/plain"}, data=to_json(value))
    else:
        payload = Payload.FromString(b64decode(wrapped))
    return converter.from_payload(payload, hint)


def unwrap_value(value: JsonValue) -> JsonValue:
    """Return an encoded value as readable JSON, without the wrapper around an opaque payload."""
    if get_wrapped_payload(value) is not None:
        with suppress(Exception):  # a payload that cannot be decoded without its type stays wrapped
            decoded = decode_value(value, None, get_payload_converter())
            if isinstance(decoded, bytes):
                return decoded.decode(errors="replace")
            return cast("JsonValue", from_json(to_json(decoded, inf_nan_mode="strings", fallback=str)))
    return value


def is_snapshot(value: object) -> bool:
    return isinstance(value, dict) and SNAPSHOT_KEY in value


def get_wrapped_payload(value: object) -> str | None:
    fields = cast("dict[str, object]", value) if isinstance(value, dict) else {}
    return str(fields[PAYLOAD_WRAPPER_KEY]) if fields.keys() == {PAYLOAD_WRAPPER_KEY} else None


def get_payload_converter() -> PayloadConverter:
    """Return the worker's payload converter, or the default one outside a worker."""
    if workflow.in_workflow():
        return workflow.payload_converter()
    return activity.payload_converter() if activity.in_activity() else PayloadConverter.default


def has_worker_converter() -> bool:
    """Return whether `get_payload_converter` knows the application's converter."""
    return workflow.in_workflow() or activity.in_activity()
