"""Encodes the parameters of ledger functions, and marks those that are encrypted if encryption is on."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, TypeAlias, cast

from pydantic import AfterValidator, JsonValue


class EncryptableJson(str):
    """JSON text that SQL may store and return, but not inspect."""

    __slots__ = ()


class EncryptableText(str):
    """A message that SQL may store, return and concatenate, but not inspect or truncate."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class JsonDocument:
    """A jsonb parameter that SQL may inspect, except at the dotted paths in `encrypt`. None is SQL NULL."""

    value: JsonValue
    encrypt: Sequence[str] = ()


_JSON_WRAPPER_KEY = "$json"

_LARGE_FLOAT = re.compile(r"\de\+\d")

_encode_strict_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def encode_jsonb(value: JsonValue) -> str:
    """Encode any JSON value as text that jsonb accepts, so that no outcome is lost because of its content.

    jsonb rejects NUL, lone surrogates, NaN and infinities, and turns large floats into slightly different integers.
    Such values are stored as JSON text in an object with the single key `$json`. So is None, which is a real value
    ("nothing existed before") and must stay distinct from SQL NULL.
    """
    return EncryptableJson(_encode_json(value))


def _encode_json(value: JsonValue) -> str:
    if value is None:
        return _wrap_as_json_text(value)
    try:
        text = _encode_strict_json(value)
        text.encode()
    except ValueError:
        return _wrap_as_json_text(value)
    looks_wrapped = isinstance(value, dict) and _JSON_WRAPPER_KEY in value
    if "\\u0000" in text or _LARGE_FLOAT.search(text) or looks_wrapped:
        return _wrap_as_json_text(value)
    return text


def encode_optional_jsonb(value: JsonValue) -> str | None:
    """Like `encode_jsonb`, but map None to SQL NULL."""
    return None if value is None else encode_jsonb(value)


def decode_jsonb(value: JsonValue) -> JsonValue:
    """Reverse `encode_jsonb`."""
    if isinstance(value, dict) and len(value) == 1 and isinstance(text := value.get(_JSON_WRAPPER_KEY), str):
        return cast("JsonValue", json.loads(text))
    return value


StoredJson: TypeAlias = Annotated[JsonValue, AfterValidator(decode_jsonb)]
"""A field of a ledger result that was written with `encode_jsonb`."""


def truncate_message(text: str | None) -> str | None:
    """Truncate a message to 10,000 characters and mark it for encryption."""
    return None if text is None else EncryptableText(text[:10_000])


def _wrap_as_json_text(value: JsonValue) -> str:
    return json.dumps({_JSON_WRAPPER_KEY: json.dumps(value)}, separators=(",", ":"))
