"""Reads a workflow's input from a file or from options, and says every problem of it in plain words."""

from __future__ import annotations

import json
import uuid
from contextlib import suppress
from copy import deepcopy
from pathlib import Path
from typing import Any, TypeVar

import typer
from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails

from rescind.cli._exit import ExitCode, Stopped
from rescind.parsing import (
    STANDARD_INPUT,
    Document,
    Unreadable,
    made_to_start,
    placeholders,
    read_document,
    refuse_halves,
    said_of,
)
from rescind.protocol._formatting import visible

M = TypeVar("M", bound=BaseModel)

_SHOWN = 50
"""Problems that are told at most."""


def read_input(path: Path, model: type[M]) -> M:
    """The input in a JSON or YAML file, or from standard input where the path is `-`.

    Raises:
        Stopped: The file can't be read, or its content is not this model.
    """
    read = read_file(path)
    return _checked(read.plain, model, source=called(path), read=read)


def read_file(path: Path) -> Document:
    """What a JSON or YAML file has, or standard input where the path is `-`.

    Raises:
        Stopped: It can't be read; the message says on which line, and what to write instead.
    """
    try:
        return read_document(path)
    except Unreadable as error:
        raise _bad(f"{called(path)}: {error}.") from None


def short_name(path: Path) -> str:
    """A name for what a file starts: its own without its ending, or a new one for standard input."""
    return uuid.uuid4().hex[:8] if path == STANDARD_INPUT else path.stem


def called(path: Path) -> str:
    """A file as messages name it."""
    return "Standard input" if path == STANDARD_INPUT else visible(str(path))


def checked(plain: JsonValue, model: type[M], *, source: str) -> M:
    """Plain data as a model, for a workflow that is about to be started; what can't be is refused.

    Raises:
        Stopped: It is not that model; the message names every problem.
    """
    return _checked(plain, model, source=source, read=None)


def refuse_beside_file(context: typer.Context, *taken: str) -> None:
    """Refuse options that were given beside `--file`, whose content would count in their place.

    Args:
        context: The command's context.
        taken: The parameters that are taken beside a file.

    Raises:
        Stopped: There are some; the message names them.
    """
    given = [
        parameter.opts[0]
        for parameter in context.command.params
        if parameter.name not in ("file", *taken)
        and (source := context.get_parameter_source(parameter.name or ""))
        and source.name == "COMMANDLINE"
    ]
    if given:
        raise _bad(
            f"{', '.join(given)} can't stand beside --file. Write it into the file, or give options only."
        )


def _checked(plain: JsonValue, model: type[M], *, source: str, read: Document | None) -> M:
    try:
        refuse_halves(plain)
        made = _made(model, plain)
    except Unreadable as error:
        raise _bad(f"{source}: {error}.") from None
    except ValidationError as error:
        found = error.errors(include_url=False)
        shown = "\n".join(f"  - {_in_words(model, each, read)}" for each in found[:_SHOWN])
        more = f"\n  … and {len(found) - _SHOWN} more" if len(found) > _SHOWN else ""
        raise _bad(f"{source} does not say what is needed:\n{shown}{more}") from None
    for each in placeholders(plain):
        field = ".".join(map(str, each.place))
        typer.echo(
            f"Note: {field} has {visible(each.written)}, which nobody fills in: it is taken as it stands.",
            err=True,
        )
    return made


def _made(model: type[M], plain: JsonValue) -> M:
    try:
        return made_to_start(model, plain)
    except ValidationError as error:
        return made_to_start(model, _with_numbers(plain, error))


def _in_words(model: type[BaseModel], error: ErrorDetails, read: Document | None) -> str:
    said = said_of(model, error)
    words = said.about(".".join(map(str, error["loc"])))
    line = read.places.lines.get(error["loc"]) if read else None
    if read and isinstance(given := error["input"], float | bool):  # 42.00 is 42.0 by now
        words = words.replace(str(given), read.places.written.get(error["loc"], str(given)), 1)
    return f"{words}{f' (line {line})' if line else ''}{f'. {said.remedy}' if said.remedy else ''}"


def _with_numbers(plain: JsonValue, error: ValidationError) -> JsonValue:
    """The same with a number in place of each text that is one and where one is needed: options are texts."""
    mended = deepcopy(plain)
    for each in error.errors(include_url=False):
        *way, last = each["loc"] or ("",)
        inner: Any = mended
        for name in way:
            inner = inner[name] if _has(inner, name) else None
        if each["type"] in ("int_type", "float_type", "bool_type") and _has(inner, last):
            inner[last] = _as_number(inner[last])
    return mended


def _has(value: object, name: str | int) -> bool:
    return (isinstance(value, dict) and name in value) or (isinstance(value, list) and isinstance(name, int))


def _as_number(text: JsonValue) -> JsonValue:
    """What a text says where that is exactly how JSON writes it, so that nothing is guessed."""
    with suppress(TypeError, ValueError):
        value: JsonValue = json.loads(str(text))
        if isinstance(text, str) and json.dumps(value) == text:
            return value
    return text


def _bad(message: str) -> Stopped:
    return Stopped(f"{message}\nNothing was started.", ExitCode.BAD_INPUT)
