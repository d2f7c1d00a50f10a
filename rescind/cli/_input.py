"""Loads workflow input from a file or from options, and reports validation errors."""

import uuid
from pathlib import Path

import typer
from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails, to_json

from rescind._core.protocol._formatting import escape_control_characters
from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES
from rescind._operator._errors import ExitCode, Stopped
from rescind.parsing import Document, Unreadable, read_document
from rescind.parsing._error_messages import explain_validation_error
from rescind.parsing._input_text import STANDARD_INPUT
from rescind.parsing._string_checks import placeholders, reject_lone_surrogates
from rescind.parsing._typed_input import TypedInput

_MAX_ERRORS_PRINTED = 50


def read_input[ModelT: BaseModel](path: Path, model: type[ModelT]) -> ModelT:
    """Load a JSON or YAML file as an instance of `model`. The path `-` means standard input.

    Raises:
        Stopped: The file is unreadable or its content is invalid.
    """
    document = parse_input_file(path)
    return validate_input(document.plain, model, source=format_input_path(path), document=document)


def parse_input_file(path: Path) -> Document:
    """Parse a JSON or YAML file (`-` for standard input), or raise `Stopped` with the line number and a fix."""
    try:
        return read_document(path)
    except Unreadable as error:
        raise _build_bad_input_error(f"{format_input_path(path)}: {error}.") from None


def short_name(path: Path) -> str:
    """Return a name for use in a workflow ID: the file's stem, or a random name for standard input."""
    return uuid.uuid4().hex[:8] if path == STANDARD_INPUT else path.stem


def format_input_path(path: Path) -> str:
    """Return the file's name for use in messages."""
    return "Standard input" if path == STANDARD_INPUT else escape_control_characters(str(path))


def validate_workflow_input[ModelT: BaseModel](
    plain: JsonValue, model: type[ModelT], *, source: str
) -> ModelT:
    """Validate a JSON value as the input of a new workflow and return it as an instance of `model`.

    Raises:
        Stopped: The value is invalid. The message names `source` and lists the problems.
    """
    return validate_input(plain, model, source=source, document=None)


def refuse_beside_file(context: typer.Context, *taken: str) -> None:
    """Reject options that were passed together with `--file` and would be ignored.

    Args:
        context: The command's context.
        taken: Names of the parameters that are allowed with `--file`.

    Raises:
        Stopped: Other options were passed. The message lists them.
    """
    conflicting = [
        parameter.opts[0]
        for parameter in context.command.params
        if parameter.name not in ("file", *taken)
        and (source := context.get_parameter_source(parameter.name or ""))
        and source.name == "COMMANDLINE"
    ]
    if conflicting:
        message = f"{', '.join(conflicting)} cannot be combined with --file. Use either the file or options."
        raise _build_bad_input_error(message)


def validate_input[ModelT: BaseModel](
    data: JsonValue, model: type[ModelT], *, source: str, document: Document | None
) -> ModelT:
    """Like `validate_workflow_input`, and name the line of each problem if the value comes from `document`."""
    typed = TypedInput(document)
    try:
        reject_lone_surrogates(data)
        if (size := len(to_json(data))) > MAX_PAYLOAD_BYTES:
            raise Unreadable(
                f"the input has {size} bytes, and the limit is {MAX_PAYLOAD_BYTES}. Split it, or pass a reference to "
                "the data"
            )
        if errors := _find_early_errors(data, model, typed):
            problems = _format_input_errors(model, errors, typed, document)
            raise _build_bad_input_error(f"{source} is invalid:\n{problems}\n  … and more")
        instance = typed.validate(model, data)
    except Unreadable as error:
        raise _build_bad_input_error(f"{source}: {error}.") from None
    except ValidationError as error:
        errors = error.errors(include_url=False)
        problems = _format_input_errors(model, errors, typed, document)
        omitted = len(errors) - _MAX_ERRORS_PRINTED
        more = f"\n  … and {omitted} more" if omitted > 0 else ""
        raise _build_bad_input_error(f"{source} is invalid:\n{problems}{more}") from None
    for placeholder in placeholders(data):
        field = ".".join(map(str, placeholder.place))
        text = escape_control_characters(placeholder.written)
        typer.echo(f"Note: {field} contains {text}, which is used literally, not substituted.", err=True)
    return instance


def _find_early_errors(data: JsonValue, model: type[BaseModel], typed: TypedInput) -> list[ErrorDetails]:
    """Return the errors in the first items of long lists, if there are already more than can be printed.

    Each error takes about a kilobyte, so those of 100,000 wrong items could exhaust the memory. The lists are therefore
    validated at growing lengths. An error that is not about an item may come from the missing rest, and does not count.
    """
    length = _MAX_ERRORS_PRINTED * 2
    while (start := _shorten_lists(data, length)) != data:
        try:
            typed.validate(model, start)
        except ValidationError as error:
            details = error.errors(include_url=False)
            errors = [detail for detail in details if any(isinstance(part, int) for part in detail["loc"])]
            if len(errors) > _MAX_ERRORS_PRINTED:
                return errors
        length *= 4
    return []


def _shorten_lists(data: JsonValue, length: int) -> JsonValue:
    if isinstance(data, dict):
        return {name: _shorten_lists(value, length) for name, value in data.items()}
    if isinstance(data, list):
        return [_shorten_lists(item, length) for item in data[:length]]
    return data


def _format_input_errors(
    model: type[BaseModel], errors: list[ErrorDetails], typed: TypedInput, document: Document | None
) -> str:
    return "\n".join(
        f"  - {_format_input_error(model, typed.quote(detail, detail['loc']), document)}"
        for detail in errors[:_MAX_ERRORS_PRINTED]
    )


def _format_input_error(model: type[BaseModel], error: ErrorDetails, document: Document | None) -> str:
    problem = explain_validation_error(model, error)
    message = escape_control_characters(problem.about(".".join(map(str, error["loc"]))))
    line = document.places.lines.get(error["loc"]) if document else None
    return f"{message}{f' (line {line})' if line else ''}{f'. {problem.remedy}' if problem.remedy else ''}"


def _build_bad_input_error(message: str) -> Stopped:
    return Stopped(f"{message}\nNothing was started.", ExitCode.BAD_INPUT)
