"""Checks the arguments that an activity gets from an agent, an MCP client or a plan's references.

Workflows run these checks. They ask for the patch only where the outcome differs from that of 0.8.0, and leave an
acceptable request as it is, because a pending approval is bound to its digest.
"""

from __future__ import annotations

from typing import cast

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails, InitErrorDetails
from temporalio import workflow

from rescind._core.saga._patches import Patch
from rescind.parsing import Document
from rescind.parsing._activity_arguments import locate_error
from rescind.parsing._typed_input import TypedInput
from rescind.plans._plan import Arguments


def check_call_arguments(model: type[BaseModel], arguments: Arguments, text: str = "") -> Arguments:
    """Return a model's arguments, with an amount such as `42.00 EUR` converted. Those of a `Tool` are not checked.

    `text` is their JSON as the model wrote it, if that is known. Only the text tells 42.00 from 42.0.

    Raises:
        pydantic.ValidationError: The activity would misread a value, or a `WhenNew` rule rejects one.
    """
    typed = TypedInput(Document(arguments, text, is_json=True) if text else None)
    if typed.find_refused_arguments(model, arguments) and _is_patched():
        arguments = cast("Arguments", typed.normalize(model, arguments, ()))
        if errors := typed.find_refused_arguments(model, arguments):
            raise _build_error(
                model, [typed.quote(each, locate_error(arguments, each)[0]) for each in errors]
            )
    return arguments


def check_resolved_arguments(model: type[BaseModel], resolved: JsonValue, written: JsonValue) -> None:
    """Check a step's arguments once its references are resolved, without converting them.

    A value that is `written` in the plan was accepted with it, perhaps by an earlier release, and stays accepted unless
    it is a fraction. For example, an upgrade does not roll back a running plan that has `amount: 4200.0`.

    Raises:
        pydantic.ValidationError: As for `check_call_arguments`.
    """
    errors = [
        error
        for error in TypedInput().find_refused_arguments(model, resolved)
        if locate_error(written, error) != locate_error(resolved, error)
        or (isinstance(error["input"], float) and not error["input"].is_integer())
    ]
    if errors and _is_patched():
        raise _build_error(model, errors)


def _is_patched() -> bool:
    return not workflow.in_workflow() or Patch.CHECKS_ACTIVITY_ARGUMENTS.is_active()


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
