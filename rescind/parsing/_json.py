"""Strict JSON parsing that rejects duplicate keys, NaN and overflowing numbers."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from typing import Literal, NoReturn

from pydantic import JsonValue

from rescind.parsing._decoding import Unreadable
from rescind.parsing._source_map import Token, places_of

_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|[{}\[\]:,]|[^\s{}\[\]:,"]+', re.DOTALL)
_KINDS: dict[str, Literal["map", "list", "end"]] = {"{": "map", "[": "list", "}": "end", "]": "end"}
_LEADING_ZERO = re.compile(r"(?<![\w.\"])(-?0\d[\w.]*)")


def from_json(text: str) -> JsonValue:
    """Parse JSON text.

    Raises:
        Unreadable: The text is not valid JSON or has a duplicate key.
    """
    try:
        value: JsonValue = json.loads(
            text,
            object_pairs_hook=_without_twice,
            parse_constant=_no_constant,
            parse_float=_float,
            parse_int=_int,
        )
    except _Twice:
        raise Unreadable("; ".join(places_of(json_tokens(text)).twice[:5])) from None
    except json.JSONDecodeError as error:
        rest = text[error.pos :].lstrip()
        if rest.startswith(("//", "/*", "#")):
            raise HasComments(
                f"invalid JSON: line {error.lineno} has a comment. Remove it, or use YAML"
            ) from None
        raise Unreadable(_why(text, rest, error)) from None
    except RecursionError:
        raise Unreadable("the input is nested too deeply") from None
    return value


def json_tokens(text: str) -> Iterator[Token]:
    """Yield the tokens of a JSON text."""
    line = 1
    end = 0
    for match in _TOKEN.finditer(text):
        line += text.count("\n", end, match.start())
        end = match.start()
        token = match[0]
        if token not in (":", ","):
            name: str = json.loads(token, strict=False) if token[0] == '"' else token
            yield Token(_KINDS.get(token, "value"), token, name, line)


class HasComments(Unreadable):
    """The JSON has comments. It must not be reparsed as YAML, which could read them as keys."""


class _Twice(Exception):
    """An object has a duplicate key."""


def _without_twice(pairs: list[tuple[str, JsonValue]]) -> dict[str, JsonValue]:
    mapping = dict(pairs)
    if len(mapping) < len(pairs):
        raise _Twice
    return mapping


def _no_constant(name: str) -> NoReturn:
    raise Unreadable(f"{name} is not a valid JSON number")


def _int(text: str) -> int:
    try:
        return int(text)
    except ValueError:  # exceeds Python's limit on integer digits
        raise Unreadable(f"{text[:40]}... is too large for a number. Quote it if it is a string") from None


def _float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise Unreadable(f"{text[:40]} is too large for a number")
    return number


def _why(text: str, rest: str, error: json.JSONDecodeError) -> str:
    """Describe a syntax error, with a hint for common mistakes."""
    if not text.strip():
        return "the input is empty"
    before = text[: error.pos].rstrip()
    zero = _LEADING_ZERO.search(text, max(0, error.pos - 3), error.pos + 40)
    hints = {
        f"{zero and zero[1]} has a leading zero. Remove the zero, or quote the value if it is a string": zero,
        "strings must use double quotes": rest.startswith("'"),
        "trailing comma": rest.startswith(("}", "]")) and before.endswith(","),
    }
    reason = next((hint for hint, applies in hints.items() if applies), error.msg[:1].lower() + error.msg[1:])
    return f"invalid JSON: line {error.lineno}, column {error.colno}: {reason}"
