"""Turns the input of `starter.py start` into the arguments of a workflow's run method.

The input is checked here because Temporal does not fail a workflow whose arguments it cannot decode. It retries the
workflow task until an operator terminates the workflow.
"""

import hashlib
import inspect
import json
import os
import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, is_dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any, cast, get_type_hints

import typer
from pydantic import (
    BaseModel,
    ConfigDict,
    JsonValue,
    PydanticUserError,
    RootModel,
    ValidationError,
    create_model,
)
from pydantic_core import to_json

from rescind.cli import ExitCode, Stopped
from rescind.cli._input import format_input_path, parse_input_file, validate_input
from rescind.parsing import Document, Unreadable
from rescind.parsing._document import parse_document
from rescind.parsing._source_map import SourceMap, ValuePath


@dataclass(frozen=True, slots=True)
class Arguments:
    """The values to send, in order, and those that the user typed, by parameter."""

    values: list[JsonValue]
    typed: dict[str, JsonValue]

    @property
    def digest(self) -> str:
        """A hash of the typed values. It omits the defaults, because one such as `uuid4()` differs in each run."""
        return hashlib.sha256(json.dumps(self.typed, sort_keys=True).encode()).hexdigest()[:8]


def read_arguments(name: str, run: Callable[..., Any], inputs: Sequence[str | Path]) -> Arguments:
    """Return a value for each parameter of `run`, from at most one JSON text or file.

    Defaults are filled in, because Temporal ignores the parameters' types if an argument is missing.

    Raises:
        Stopped: The input is unreadable or does not fit. The message says what the workflow `name` takes.
    """
    model = _build_model(name, run)
    try:
        return _validate_arguments(model, inputs)
    except Stopped as stopped:
        raise Stopped(f"{stopped} {_describe_input(name, model)}", stopped.code) from None


def _build_model(name: str, run: Callable[..., Any]) -> type[BaseModel]:
    def build(hints: dict[str, Any]) -> type[BaseModel]:
        fields: dict[str, Any] = {
            each.name.lstrip("_") or "unused": (
                hints.get(each.name, Any),
                ... if each.default is each.empty else each.default,
            )
            for each in list(inspect.signature(run).parameters.values())[1:]
            if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)
        }
        with warnings.catch_warnings(action="ignore", category=UserWarning):  # for names such as `schema`
            return create_model(name, __config__=ConfigDict(extra="forbid"), **fields)

    try:
        return build(get_type_hints(run, include_extras=True))
    except PydanticUserError:
        typer.echo(
            f"Note: Pydantic cannot check the types that {name} takes, so only the worker will.", err=True
        )
        return build({})


def _validate_arguments(model: type[BaseModel], inputs: Sequence[str | Path]) -> Arguments:
    if len(inputs) > 1:
        raise _build_error("Pass either --input or --file, and only once.")
    if not inputs:
        if any(field.is_required() for field in model.model_fields.values()):
            raise _build_error("The input is missing. Pass it with --input or --file.")
        return Arguments(list(model().model_dump(mode="json", by_alias=True).values()), {})
    source, document = _parse_input(inputs[0])
    typed = _name_values(document.plain, list(model.model_fields))
    named = _NamedDocument(typed, document.text, document.is_json, list(model.model_fields))
    instance = validate_input(typed, model, source=source, document=named)
    values = instance.model_dump(mode="json", by_alias=True)
    with suppress(ValidationError):
        if model.model_validate_json(to_json(values)) == instance:
            return Arguments(list(values.values()), typed)
    # The dump has changed a value, for example by masking a `SecretStr`.
    return Arguments(list((values | typed).values()), typed)


def _parse_input(given: str | Path) -> tuple[str, Document]:
    if isinstance(given, Path):
        if given != Path("-") and not os.path.lexists(given):
            raise _build_error(
                f"There is no file {format_input_path(given)}. Check its path, or pass JSON text with --input."
            )
        return format_input_path(given), parse_input_file(given)
    try:
        return "--input", parse_document(given, is_json=True)
    except Unreadable as error:
        raise _build_error(
            f"--input: {error}.\nPut single quotes around the JSON and double quotes around each string, as in "
            """--input '{"name": "Ada"}' or --input '"Ada"'. To read a file, use --file."""
        ) from None


def _name_values(value: JsonValue, names: list[str]) -> dict[str, JsonValue]:
    if len(names) == 1:
        return {names[0]: value}
    if isinstance(value, list) and len(value) <= len(names):
        return dict(zip(names, value, strict=False))
    if isinstance(value, dict):
        return value
    raise _build_error("The input does not match the number of parameters.")


@dataclass(frozen=True)
class _NamedDocument(Document):
    """A document whose paths start with a parameter's name, so that errors find their line and the typed text."""

    names: list[str]

    @cached_property
    def places(self) -> SourceMap:
        found = Document(self.plain, self.text, self.is_json).places
        return replace(
            found,
            lines={self._add_name(path): line for path, line in found.lines.items()},
            written={self._add_name(path): text for path, text in found.written.items()},
        )

    def _add_name(self, path: ValuePath) -> ValuePath:
        if len(self.names) == 1:
            return (self.names[0], *path)
        return (self.names[path[0]], *path[1:]) if path and isinstance(path[0], int) else path


def _describe_input(name: str, model: type[BaseModel]) -> str:
    fields = model.model_fields
    if not fields:
        return f"{name} has no parameters, so omit --input and --file."
    listed = ", ".join(
        f"`{key}: {inspect.formatannotation(field.annotation)}`" for key, field in fields.items()
    )
    if len(fields) == 1:
        kind: Any = next(iter(fields.values())).annotation
        is_model = hasattr(kind, "model_fields") and RootModel not in kind.__mro__
        if is_model or is_dataclass(kind):
            names = inspect.signature(cast("type", kind)).parameters
            return f"The input of {name} is an object with the fields {', '.join(names)}."
        return f"The input of {name} is the value of its parameter {listed}, without that name around it."
    return f"{name} has the parameters {listed}. Pass an object with those names, or an array in that order."


def _build_error(message: str) -> Stopped:
    return Stopped(f"{message}\nNothing was started.", ExitCode.BAD_INPUT)
