"""The call that a tool is given, made of what the workflow has ordered."""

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


def read_as(model: type[M], plain: JsonValue) -> M:
    """Plain data as a model.

    Raises:
        ValueError: It is not of that model, or a validator of the model has failed in another way: as JSON it may meet
            a text where it knows a date.
    """
    try:
        return model.model_validate_json(to_json(plain))
    except ValueError:
        raise
    except Exception as error:
        raise ValueError(f"{model.__name__}: {type(error).__name__}: {words_of(error)}") from error


def call_of(tool: AnyTool, key: str, request: JsonValue) -> Call[Any]:
    """Build the call that a tool is given, with its request read as the tool's model.

    Raises:
        ValueError: The request is not of that model.
    """
    model = read_as(tool.request_type, request)
    call: Call[Any] = Call[tool.request_type].model_construct(  # type: ignore[name-defined]
        request=model, key=provider_key(key), undo_key=provider_undo_key(key)
    )
    return call


def checked_call(tool: AnyTool, order: ForwardOrder) -> Call[Any]:
    """The same for an order from a workflow, whose request may be of another version of the model.

    Raises:
        ApplicationError: Of type `ContractBroken`; nothing was begun.
    """
    try:
        return call_of(tool, order.key, order.request)
    except ValueError as error:
        message = f"{tool.name}: the request does not fit its model; nothing was begun: {words_of(error)}"
        raise contract_broken(message, state=None) from None


async def ask_before_the_call(
    tool: AnyTool, toolbox: Toolbox, call: Call[Any], attempt: Attempt, *, limit: timedelta
) -> timedelta:
    """Ask the check, which may take half of the time that the attempt has; answers with how long it took.

    Raises:
        Refused: The call can't succeed any more.
        NothingHappened: The world could not be asked; another attempt asks it again.
    """
    assert tool.check is not None  # noqa: S101  (callers have looked)
    half, asked = limit / 2, time.monotonic()
    looking = dataclasses.replace(attempt, ends=attempt.ends - half.total_seconds())
    try:
        await toolbox.run(tool.check, call, looking, limit=half)
    except TooLate:
        raise
    except Exception as error:  # noqa: BLE001  (whatever it raises, the call is not made)
        evidence = weigh(error, tool.proves)
        said = f"{words_of(error)} (asked before the call, which was not made)"
        if evidence.try_again:
            raise NothingHappened(said, retry_after=evidence.retry_after) from None
        raise Refused(said) from None
    return timedelta(seconds=time.monotonic() - asked)
