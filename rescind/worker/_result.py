"""Serializes a tool's result to the JSON that the ledger, the workflow and the compensation all use."""

from __future__ import annotations

import json
from dataclasses import dataclass

from pydantic import JsonValue
from pydantic_core import to_jsonable_python

from rescind.contract._catalogue import AnyTool
from rescind.contract._errors import truncate_and_escape
from rescind.contract._sensitive import track_secrets
from rescind.contract._serialization import strip_computed_fields
from rescind.contract._stored_models import parse_stored_model
from rescind.worker._failures import truncated_message

_MAX_REPR_CHARS = 500

_VERSION_KEY = "rescind.version"

_encode_strict_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


@dataclass(frozen=True, slots=True)
class SerializedResult:
    """A tool's result after serialization.

    Attributes:
        value: The JSON value, or None if the result is not JSON-serializable.
        error: Why the result cannot be returned to the workflow, or None if it is valid.
        size: The encoded size in bytes.
    """

    value: JsonValue
    error: str | None = None
    size: int = 0


def serialize_result(tool: AnyTool | None, result: object, *, stored: bool = False) -> SerializedResult:
    """Serialize and validate a result. Never raises, because the effect has already been applied.

    Lone surrogates, bytes that are not UTF-8, NaN and infinities are not JSON-serializable.
    `result` is the tool's return value or its `stored` JSON form, which may have fields that were removed since. It is
    not validated if the tool is unknown (None).
    """
    try:
        value = to_jsonable_python(result, round_trip=True, fallback=repr)
        value = split_result_version(value)[0]
        value = value if tool is None else strip_computed_fields(tool.result_type, value)
        if tool is not None:
            track_secrets(tool.result_type, value)
        text = _encode_strict_json(value).encode()
    except Exception as error:  # noqa: BLE001  (a tool's own serializer may raise anything)
        return SerializedResult(
            None,
            f"returned a value that is not JSON-serializable ({truncated_message(error)}): {_safe_repr(result)}",
        )
    try:
        if tool is not None and stored:
            parse_stored_model(tool.result_type, value)
        elif tool is not None:
            tool.result_type.model_validate_json(text)
    except Exception as error:  # noqa: BLE001  (a tool's own validator may raise anything)
        return SerializedResult(value, f"returned an invalid result: {truncated_message(error)}", len(text))
    return SerializedResult(value, size=len(text))


def tag_result_version(tool: AnyTool, result: JsonValue, step_version: int | None) -> JsonValue:
    """Mark a result for a step that another version of the tool began, so that the result is not upgraded."""
    if isinstance(result, dict) and step_version not in (None, tool.version):
        return {**result, _VERSION_KEY: tool.version}
    return result


def split_result_version(result: JsonValue) -> tuple[JsonValue, JsonValue]:
    """Return a stored result without the mark of `tag_result_version`, and the marked version or None."""
    if not isinstance(result, dict) or _VERSION_KEY not in result:
        return result, None
    return {name: value for name, value in result.items() if name != _VERSION_KEY}, result[_VERSION_KEY]


def _safe_repr(result: object) -> str:
    try:
        return truncate_and_escape(repr(result)[:_MAX_REPR_CHARS])
    except Exception:  # noqa: BLE001  (a custom `repr` may raise anything)
        return f"a {type(result).__name__}"
