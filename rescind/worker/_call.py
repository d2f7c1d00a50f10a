"""Builds the `Call` passed to a tool and runs the tool's precondition check."""

from __future__ import annotations

import dataclasses
import time
from datetime import timedelta
from typing import Any, TypeVar

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json

from rescind.contract._catalogue import AnyTool
from rescind.contract._models import Call
from rescind.evidence import NothingHappened, Refused, weigh
from rescind.protocol._keys import provider_key, provider_undo_key
from rescind.protocol._messages import ForwardOrder
from rescind.worker._attempt import Attempt
from rescind.worker._failures import TooLate, contract_broken, words_of
from rescind.worker._runtime import Toolbox

M = TypeVar("M", bound=BaseModel)


def read_as(model: type[M], value: JsonValue) -> M:
    """Validate a JSON value against a model.

    Raises:
        ValueError: The value is invalid, or a validator crashed, for example on a string where it expects a date.
    """
    try:
        return model.model_validate_json(to_json(value))
    except ValueError:
        raise
    except Exception as error:
        raise ValueError(f"{model.__name__}: {type(error).__name__}: {words_of(error)}") from error


def call_of(tool: AnyTool, key: str, request: JsonValue) -> Call[Any]:
    """Build the `Call` for a tool. Raise ValueError if the request does not match the tool's model."""
    model = read_as(tool.request_type, request)
    call: Call[Any] = Call[tool.request_type].model_construct(  # type: ignore[name-defined]
        request=model, key=provider_key(key), undo_key=provider_undo_key(key)
    )
    return call


def checked_call(tool: AnyTool, params: ForwardOrder) -> Call[Any]:
    """Build the `Call` from activity input, which may use another version of the request model.

    Raises:
        ApplicationError: Type `ContractBroken` if the request is invalid. The tool was not called.
    """
    try:
        return call_of(tool, params.key, params.request)
    except ValueError as error:
        message = f"{tool.name}: invalid request; the tool was not called: {words_of(error)}"
        raise contract_broken(message, state=None) from None


async def ask_before_the_call(
    tool: AnyTool, runtime: Toolbox, call: Call[Any], attempt: Attempt, *, limit: timedelta
) -> timedelta:
    """Run the tool's `check` with half of the attempt's timeout and return the elapsed time.

    Raises:
        Refused: The call can no longer succeed.
        NothingHappened: The check failed with a retryable error. The next attempt repeats it.
    """
    assert tool.check is not None  # noqa: S101  (checked by the caller)
    half, started = limit / 2, time.monotonic()
    check_attempt = dataclasses.replace(attempt, ends=attempt.ends - half.total_seconds())
    try:
        await runtime.run(tool.check, call, check_attempt, limit=half)
    except TooLate:
        raise
    except Exception as error:  # noqa: BLE001  (any error prevents the call)
        evidence = weigh(error, tool.proves)
        message = f"{words_of(error)} (from the precondition check; the call was not made)"
        if evidence.try_again:
            raise NothingHappened(message, retry_after=evidence.retry_after) from None
        raise Refused(message) from None
    return timedelta(seconds=time.monotonic() - started)
