"""Gives equal calls equal requests, so that a stated default such as `seats: 1` does not hide a repeat."""

from contextlib import suppress

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json

from rescind._core.adapters._signature import build_declared_model, get_field_types
from rescind._core.contract._serialization import dump_request


def fill_defaults(model: type[BaseModel], arguments: JsonValue) -> JsonValue:
    """Return the arguments with their defaults at every depth, as far as possible. The core calls this by name."""
    with suppress(Exception):  # the application's validators may raise anything
        first, second = (_normalize(model, arguments) for _ in range(2))
        if first == second:  # a random default would make every call look new
            return first
    return arguments


def _normalize(model: type[BaseModel], arguments: JsonValue) -> JsonValue:
    request = model.model_validate_json(to_json(arguments))
    if not (declared := build_declared_model(model)):
        return dump_request(request)
    values = dict(request)  # an activity's request holds plain JSON, without nested defaults
    for name, kind in get_field_types(declared).items():
        with suppress(ValueError):
            if kind.adapter:
                values[name] = kind.adapter.dump_python(
                    kind.adapter.validate_json(to_json(values[name])), mode="json"
                )
    return values
