"""Says in plain words what a model has against a value, with an example in place of a pattern."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Any, NamedTuple

from pydantic import BaseModel
from pydantic.errors import PydanticUserError
from pydantic_core import ErrorDetails

from rescind.parsing._source_map import Path
from rescind.parsing._suggestions import nearest as _nearest

_LONGEST = 60
"""Characters of a refused value that are shown."""

_NEEDED = {
    "string_type": "a text is needed",
    "int_type": "a whole number is needed",
    "int_from_float": "a whole number is needed",
    "float_type": "a number is needed",
    "bool_type": "true or false is needed",
    "list_type": "a list is needed",
    "dict_type": "an object is needed",
    "model_type": "an object is needed",
    "model_attributes_type": "an object is needed",
}
"""What is said for Pydantic's kinds of errors."""


_MISSING, _EMPTY = "is missing", "is empty"


class Said(NamedTuple):
    """What is wrong with a value, and what to do about it; both without a full stop."""

    wrong: str
    remedy: str

    def about(self, name: str) -> str:
        """What is wrong with the value of this name."""
        if self.wrong in (_MISSING, _EMPTY):
            return f"{name} {self.wrong}"
        return f"{name}: {self.wrong}" if name else self.wrong


def said_of(
    model: type[BaseModel], error: ErrorDetails, nearest: Callable[[str, Iterable[str]], str] = _nearest
) -> Said:
    """One error of a model in words.

    Args:
        model: The model that was to be made.
        error: What Pydantic says.
        nearest: Finds the names that may have been meant.
    """
    place, kind = error["loc"], error["type"]
    if kind == "extra_forbidden":
        known = nearest(str(place[-1]), _names(model, place[:-1])).rstrip(".")
        return Said(
            "there is no such field", f"Leave it out, or mend its name.{known}" if known else "Leave it out"
        )
    if kind == "value_error":
        return Said(error["msg"].removeprefix("Value error, ").rstrip("."), "")
    example = _example(model, place)
    such_as = f", such as {example}" if example else ""
    if kind == "missing":
        return Said(_MISSING, f"Add it{such_as}")
    if error["input"] == "":
        return Said(_EMPTY, f"Write something{such_as}")
    return _said_of_form(error, example)


def _said_of_form(error: ErrorDetails, example: str) -> Said:
    kind, given = error["type"], error["input"]
    remedy = f"Write it like {example}" if example else ""
    if kind in _NEEDED:
        return Said(f"{_NEEDED[kind]}{_and_it_is(given)}", _as_needed(kind, given) or remedy)
    if kind == "string_pattern_mismatch" and example:
        return Said(f"another form is needed{_and_it_is(given)}", remedy)
    message = error["msg"]
    return Said(f"{message[:1].lower()}{message[1:]}{_and_it_is(given)}", remedy)


def shown(given: object) -> str:
    """A value as people write it, cut where it is long."""
    if isinstance(given, dict):
        return "an object"
    if isinstance(given, list):
        return "a list"
    words = json.dumps(given, ensure_ascii=False, default=str)
    return words if len(words) <= _LONGEST else f"{words[: _LONGEST - 1]}…"


def _and_it_is(given: object) -> str:
    return f", and it is {'nothing' if given is None else shown(given)}"


def _as_needed(kind: str, given: object) -> str:
    """The same value as it is needed, where that is plain."""
    if kind == "string_type" and isinstance(given, bool | int | float):
        return f"Quote it: {json.dumps(json.dumps(given))}"
    if kind == "list_type" and isinstance(given, dict):
        return "Write a list: in YAML each of its items begins with '- ', in JSON they are in [ ]"
    return ""


def _example(model: type[BaseModel], place: Path) -> str:
    examples = (each for schema in _at(model, place) for each in schema.get("examples", ()))
    return next((str(each) for each in examples), "")


def _names(model: type[BaseModel], place: Path) -> set[str]:
    return {name for schema in _at(model, place) for name in schema.get("properties", ())}


@lru_cache(maxsize=32)
def _schema(model: type[BaseModel]) -> dict[str, Any]:
    try:
        return model.model_json_schema()
    except PydanticUserError:  # a type that JSON Schema has no word for
        return {}


def _at(model: type[BaseModel], place: Path) -> list[dict[str, Any]]:
    """The schemas at a place; names that Pydantic gives to a union's members lead nowhere, and are passed over."""
    whole = _schema(model)
    definitions = whole.get("$defs", {})
    here = list(_leaves(whole, definitions))
    for name in place:
        inner = [part for each in here for part in _inside(each, name)]
        if inner:
            here = [leaf for each in inner for leaf in _leaves(each, definitions)]
    return here


def _leaves(schema: dict[str, Any], definitions: dict[str, Any], depth: int = 12) -> Iterator[dict[str, Any]]:
    """A schema with its references and alternatives taken apart."""
    yield schema
    if depth and "$ref" in schema:
        yield from _leaves(definitions.get(schema["$ref"].rpartition("/")[2], {}), definitions, depth - 1)
    for each in (*schema.get("anyOf", ()), *schema.get("oneOf", ())) if depth else ():
        yield from _leaves(each, definitions, depth - 1)


def _inside(schema: dict[str, Any], name: str | int) -> Iterator[dict[str, Any]]:
    if isinstance(name, int):
        parts = schema.get("items")
    else:
        parts = schema.get("properties", {}).get(name, schema.get("additionalProperties"))
    if isinstance(parts, dict):
        yield parts
