"""Checks the arguments that an activity gets from an agent, an MCP client or a plan's references.

Workflows run these checks. They leave an acceptable request as it is, because a pending approval is bound to its
digest.
"""

from collections.abc import Sequence
from typing import cast

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails, InitErrorDetails

from rescind._core.compat._argument_rules import ArgumentRules
from rescind.parsing import Document
from rescind.parsing._activity_arguments import locate_error
from rescind.parsing._error_messages import explain_validation_error, find_schemas_at
from rescind.parsing._spellings import is_strict
from rescind.parsing._typed_input import TypedInput
from rescind.plans._plan import Arguments

_MAX_EXPLAINED_ERRORS = 10

_EXACT_FLOAT_LIMIT = 2**53
"""From here on, a float may have lost digits."""


def check_call_arguments(model: type[BaseModel], arguments: Arguments, text: str = "") -> Arguments:
    """Return a model's arguments, with an amount such as `42.00 EUR` converted. Those of a `Tool` are not checked.

    `text` is their JSON as the model wrote it, if that is known. Only the text tells 42.00 from 42.0.

    Raises:
        pydantic.ValidationError: The activity would misread a value, or a `WhenNew` rule rejects one.
    """
    rules = ArgumentRules()
    document = Document(arguments, text, is_json=True) if text else None
    typed = TypedInput(document, rules.allow_exemptions)
    if typed.find_refused_arguments(model, arguments) and rules.are_enforced():
        arguments = cast("Arguments", typed.normalize(model, arguments, ()))
        if errors := typed.find_refused_arguments(model, arguments):
            raise _build_error(
                model, [typed.quote(each, locate_error(arguments, each)[0]) for each in errors]
            )
    return arguments


def explain_written_decimals(model: type[BaseModel], arguments: Arguments, text: str) -> str:
    """Describe the decimals that are refused as the model wrote them in `text`, such as 42.00. It writes no marker."""
    typed = TypedInput(Document(arguments, text, is_json=True))
    errors = [
        typed.quote(error, locate_error(arguments, error)[0])
        for error in typed.find_refused_arguments(model, arguments)
        if error["type"] == "int_type" and isinstance(error["input"], float)
    ]
    return explain_errors(model, errors)


def explain_errors(model: type[BaseModel], errors: Sequence[ErrorDetails]) -> str:
    """Describe the first few errors in a call's arguments."""
    return "; ".join(
        explain_validation_error(model, error).about(".".join(map(str, error["loc"])))
        for error in errors[:_MAX_EXPLAINED_ERRORS]
    )


def check_resolved_arguments(
    model: type[BaseModel], resolved: JsonValue, written: JsonValue, with_defaults: JsonValue = None
) -> None:
    """Check a step's arguments once its references are resolved, without converting them.

    A value that is `written` in the plan was accepted with it, perhaps by an earlier release, and stays accepted unless
    it is a fraction. For example, an upgrade does not roll back a running plan that has `amount: 4200.0`.

    A referenced 4200.0 is that integer whatever the field's name, because nobody can correct it in a running plan.
    That does not hold for an `otherwise`. `with_defaults` is `written` with those that were used, if there are any.

    Raises:
        pydantic.ValidationError: As for `check_call_arguments`.
    """
    rules = ArgumentRules()

    def is_accepted(error: ErrorDetails) -> bool:
        given = locate_error(resolved, error)
        if given == locate_error(written, error):
            return not _is_fraction(error["input"])
        is_referenced = given != locate_error(with_defaults or written, error)
        return is_referenced and _is_read_as_integer(model, error) and rules.allow_exemptions()

    refused = TypedInput(None, rules.allow_exemptions).find_refused_arguments(model, resolved)
    errors = [error for error in refused if not is_accepted(error)]
    if errors and rules.are_enforced():
        raise _build_error(model, errors)


def _is_fraction(value: object) -> bool:
    return isinstance(value, float) and not value.is_integer()


def _is_read_as_integer(model: type[BaseModel], error: ErrorDetails) -> bool:
    """Return whether a JSON number is exactly an integer, in a field that declares nothing against decimals."""
    value = error["input"]
    if error["type"] != "int_type" or is_strict(find_schemas_at(model, error["loc"])):
        return False  # `WHOLE` raises another type of error
    return isinstance(value, float) and value.is_integer() and abs(value) < _EXACT_FLOAT_LIMIT


def _build_error(model: type[BaseModel], errors: list[ErrorDetails]) -> ValidationError:
    details = [
        InitErrorDetails(
            type=each["type"],
            loc=each["loc"],
            input=each["input"],
            ctx={"error": each["msg"].removeprefix("Value error, ")},
        )
        for each in errors
    ]
    return ValidationError.from_exception_data(model.__name__, details)
