"""Converts the arguments and results of existing activities to JSON with the application's payload converter."""

from __future__ import annotations

from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any, cast

from pydantic import GetCoreSchemaHandler, GetJsonSchemaHandler, JsonValue, PydanticUserError, TypeAdapter
from pydantic_core import CoreSchema, from_json, to_json
from pydantic_core.core_schema import no_info_plain_validator_function
from temporalio import activity, workflow
from temporalio.api.common.v1 import Payload
from temporalio.converter import PayloadConverter, value_to_type

_PAYLOAD_WRAPPER_KEY = "rescind.payload"
"""Stored key that wraps the base64 payload of a value that is not JSON-serializable, such as bytes."""


def encode_value(value: Any, converter: PayloadConverter) -> JsonValue:
    """Encode a value as JSON for the ledger and for reports."""
    payload = converter.to_payload(value)
    match (
        payload.metadata["encoding"] if len(payload.metadata) == 1 else None
    ):  # JSON cannot keep other metadata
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
    return {_PAYLOAD_WRAPPER_KEY: b64encode(payload.SerializeToString(deterministic=True)).decode()}


def decode_value(value: JsonValue, hint: Any, converter: PayloadConverter) -> Any:
    """Decode a value into what the activity would receive without a saga."""
    if value is None:
        return None
    wrapped = _get_wrapped_payload(value)
    if wrapped is None:
        payload = Payload(metadata={"encoding": b"json/plain"}, data=to_json(value))
    else:
        payload = Payload.FromString(b64decode(wrapped))
    return converter.from_payload(payload, hint)


def _get_wrapped_payload(value: object) -> str | None:
    fields = cast("dict[str, object]", value) if isinstance(value, dict) else {}
    return str(fields[_PAYLOAD_WRAPPER_KEY]) if fields.keys() == {_PAYLOAD_WRAPPER_KEY} else None


def get_payload_converter() -> PayloadConverter:
    """Return the worker's payload converter, or the default one outside a worker."""
    if workflow.in_workflow():
        return workflow.payload_converter()
    return activity.payload_converter() if activity.in_activity() else PayloadConverter.default


class DecodableAs:
    """Annotates a field whose JSON value must be convertible to `hint`, an activity's parameter or return type."""

    def __init__(self, hint: Any) -> None:
        self._hint = hint

    def __get_pydantic_core_schema__(self, _: Any, __: GetCoreSchemaHandler) -> CoreSchema:
        """Reject plan arguments that the activity could not decode."""
        return no_info_plain_validator_function(self._validate_value)

    def __get_pydantic_json_schema__(self, _: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        """Return the JSON schema shown to planners."""
        try:
            return handler(TypeAdapter(self._hint).core_schema)
        except Exception:  # noqa: BLE001  (a type without a schema accepts any value)
            return {}

    def _validate_value(self, value: object) -> object:
        if value is None or self._hint is Any or _get_wrapped_payload(value) is not None:
            return value
        with suppress(Exception):
            value_to_type(self._hint, value)
            return value
        with suppress(Exception):
            decode_value(cast("JsonValue", value), self._hint, get_payload_converter())
            return value
        try:
            TypeAdapter(self._hint).validate_json(to_json(value))
        except PydanticUserError:  # only the application's converter knows this type
            if activity.in_activity():
                raise ValueError(f"the payload converter cannot read this value as {self._hint}") from None
        return value
