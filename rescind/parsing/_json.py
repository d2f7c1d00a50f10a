"""Reads JSON as its standard has it: nothing is lost, and nothing is taken for something else."""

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
    """The value that a JSON text stands for.

    Raises:
        Unreadable: It is no JSON, or has a key twice.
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
                f"it is not JSON: line {error.lineno} has a comment, and JSON has none. Leave it out, or write YAML"
            ) from None
        raise Unreadable(_why(text, rest, error)) from None
    except RecursionError:
        raise Unreadable("it is nested too deep") from None
    return value


def json_tokens(text: str) -> Iterator[Token]:
    """The parts of a JSON text in order."""
    line = 1
    end = 0
    for found in _TOKEN.finditer(text):
        line += text.count("\n", end, found.start())
        end = found.start()
        part = found[0]
        if part not in (":", ","):
            name: str = json.loads(part, strict=False) if part[0] == '"' else part
            yield Token(_KINDS.get(part, "value"), part, name, line)


class HasComments(Unreadable):
    """It would be JSON without its comments; as YAML some of them would be keys."""


class _Twice(Exception):
    """An object has a key twice."""


def _without_twice(pairs: list[tuple[str, JsonValue]]) -> dict[str, JsonValue]:
    made = dict(pairs)
    if len(made) < len(pairs):
        raise _Twice
    return made


def _no_constant(name: str) -> NoReturn:
    raise Unreadable(f"{name} is no number that JSON has")


def _int(text: str) -> int:
    try:
        return int(text)
    except ValueError:  # thousands of digits
        raise Unreadable(f"{text[:40]}... is too large for a number. Quote it if it is a text") from None


def _float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise Unreadable(f"{text[:40]} is too large for a number")
    return number


def _why(text: str, rest: str, error: json.JSONDecodeError) -> str:
    """What is wrong, and what is usually meant there."""
    if not text.strip():
        return "it is empty"
    before = text[: error.pos].rstrip()
    zero = _LEADING_ZERO.search(text, max(0, error.pos - 3), error.pos + 40)
    hints = {
        f"{zero and zero[1]} begins with a zero. Quote it if it is a text, or leave the zero out": zero,
        "JSON has only double quotes": rest.startswith("'"),
        "a comma too many": rest.startswith(("}", "]")) and before.endswith(","),
    }
    said = next((words for words, holds in hints.items() if holds), error.msg[:1].lower() + error.msg[1:])
    return f"it is not JSON: line {error.lineno}, column {error.colno}: {said}"
