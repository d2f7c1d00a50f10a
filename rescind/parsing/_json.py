"""Strict JSON parsing that rejects duplicate keys, NaN and overflowing numbers."""

import json
import math
import re
from collections.abc import Iterator
from typing import Literal, NoReturn

from pydantic import JsonValue

from rescind.parsing._input_text import Unreadable
from rescind.parsing._source_map import Token, build_source_map

_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"?|[{}\[\]:,]|[^\s{}\[\]:,"]+', re.DOTALL)
_TOKEN_KINDS: dict[str, Literal["map", "list", "end"]] = {"{": "map", "[": "list", "}": "end", "]": "end"}
_LEADING_ZERO = re.compile(r"(?<![\w.\"])(-?0\d[\w.]*)")


def from_json(text: str) -> JsonValue:
    """Parse JSON text.

    Raises:
        Unreadable: The text is not valid JSON or has a duplicate key.
    """
    try:
        value: JsonValue = json.loads(
            text,
            object_pairs_hook=_reject_duplicate_keys,
            parse_constant=_reject_non_finite,
            parse_float=_parse_float,
            parse_int=_parse_int,
        )
    except _DuplicateKeyError:
        raise Unreadable("; ".join(build_source_map(tokenize_json(text)).twice[:5])) from None
    except json.JSONDecodeError as error:
        rest = text[error.pos :].lstrip()
        if rest.startswith(("//", "/*", "#")):
            message = f"invalid JSON: line {error.lineno} has a comment. Remove it, or use YAML"
            raise JsonCommentError(message) from None
        raise Unreadable(_explain_json_error(text, rest, error)) from None
    except RecursionError:
        raise Unreadable("the input is nested too deeply") from None
    return value


def tokenize_json(text: str) -> Iterator[Token]:
    """Yield the tokens of a JSON text."""
    line = 1
    end = 0
    for match in _TOKEN.finditer(text):
        line += text.count("\n", end, match.start())
        end = match.start()
        token = match[0]
        if token not in (":", ","):
            try:
                name: str = json.loads(token, strict=False) if token[0] == '"' else token
            except ValueError:  # the parser stopped earlier, at a duplicate key
                return
            yield Token(_TOKEN_KINDS.get(token, "value"), token, name, line)


class JsonCommentError(Unreadable):
    """The JSON has comments. It must not be reparsed as YAML, which could read them as keys."""


class _DuplicateKeyError(Exception):
    """An object has a duplicate key."""


def _reject_duplicate_keys(pairs: list[tuple[str, JsonValue]]) -> dict[str, JsonValue]:
    mapping = dict(pairs)
    if len(mapping) < len(pairs):
        raise _DuplicateKeyError
    return mapping


def _reject_non_finite(name: str) -> NoReturn:
    raise Unreadable(f"{name} is not a valid JSON number")


def _parse_int(text: str) -> int:
    try:
        return int(text)
    except ValueError:  # exceeds Python's limit on integer digits
        raise Unreadable(f"{text[:40]}... is too large for a number. Quote it if it is a string") from None


def _parse_float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise Unreadable(f"{text[:40]} is too large for a number")
    return number


def _explain_json_error(text: str, rest: str, error: json.JSONDecodeError) -> str:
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
