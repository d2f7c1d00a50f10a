"""The arguments and results of existing activities as JSON, by the application's own payload converter."""

from __future__ import annotations

from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any, cast

from pydantic import GetCoreSchemaHandler, GetJsonSchemaHandler, JsonValue, TypeAdapter
from pydantic_core import CoreSchema, from_json, to_json
from pydantic_core.core_schema import no_info_plain_validator_function
from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.converter import PayloadConverter, value_to_type

_OTHER = "rescind.payload"
"""The one key of a value that has no form in plain JSON, such as bytes or half an emoji: its payload, in base64."""


def written(value: Any, converter: PayloadConverter) -> JsonValue:
    """A value as it travels, for the ledger and for people."""
    payload = converter.to_payload(value)
    match payload.metadata["encoding"]:
        case b"json/plain":
            with suppress(ValueError):  # Temporal's converter also writes what others refuse to read
                return cast("JsonValue", from_json(payload.data, allow_inf_nan=False))
        case b"binary/null":
            return None
        case _:
            pass
    return {_OTHER: b64encode(payload.SerializeToString(deterministic=True)).decode()}


def read(value: JsonValue, hint: Any, converter: PayloadConverter) -> Any:
    """The value again, as the activity is given it without a saga."""
    if value is None:
        return None
    carried = _carried(value)
    if carried is None:
        payload = Payload(metadata={"encoding": b"json/plain"}, data=to_json(value))
    else:
        payload = Payload.FromString(b64decode(carried))
    return converter.from_payload(payload, hint)


def _carried(value: object) -> str | None:
    """The payload in a value that has no form in plain JSON; None for any other."""
    fields = cast("dict[str, object]", value) if isinstance(value, dict) else {}
    return str(fields[_OTHER]) if fields.keys() == {_OTHER} else None


def converter_here() -> PayloadConverter:
    """The worker's payload converter in an activity; Temporal's own elsewhere, as in a unit test."""
    return activity.payload_converter() if activity.in_activity() else PayloadConverter.default


class Typed:
    """The type of a field that holds a value as JSON: it takes what Temporal would hand to the activity.

    Args:
        hint: The annotation of the activity's parameter, or of what it returns.
    """

    def __init__(self, hint: Any) -> None:
        self._hint = hint

    def __get_pydantic_core_schema__(self, _: Any, __: GetCoreSchemaHandler) -> CoreSchema:
        """A plan's argument is refused where the activity could not read it."""
        return no_info_plain_validator_function(self._fitting)

    def __get_pydantic_json_schema__(self, _: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        """What a planner is told of it."""
        try:
            return handler(TypeAdapter(self._hint).core_schema)
        except Exception:  # noqa: BLE001  (a type that Pydantic can't describe is any)
            return {}

    def _fitting(self, value: object) -> object:
        if value is None or self._hint is Any or _carried(value) is not None:
            return value
        try:
            value_to_type(self._hint, value)
        except Exception:  # noqa: BLE001  (whatever Temporal's converter can't read, Pydantic may)
            TypeAdapter(self._hint).validate_json(to_json(value))
        return value
