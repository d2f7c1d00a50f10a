"""Builds the `Call` passed to a tool and runs the checks that precede the call."""

from __future__ import annotations

import asyncio
import dataclasses
import time
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, TypeVar, cast

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json

from rescind.adapters._declaration import get_adapter
from rescind.adapters._lookup import Baseline, dump_baseline
from rescind.adapters._value_encoding import get_payload_converter
from rescind.contract._catalogue import AnyTool
from rescind.contract._models import Call
from rescind.contract._sensitive import track_secrets
from rescind.contract._serialization import dump_request
from rescind.evidence import NothingHappened, Refused, classify_error
from rescind.protocol._keys import provider_key, provider_undo_key
from rescind.protocol._payloads import ForwardInput
from rescind.worker._attempt import AttemptContext
from rescind.worker._failures import TooLate, contract_broken_error, truncated_message
from rescind.worker._runtime import WorkerRuntime

ModelT = TypeVar("ModelT", bound=BaseModel)


def parse_json_as_model(model: type[ModelT], value: JsonValue) -> ModelT:
    """Validate a JSON value against a model.

    Raises:
        ValueError: The value is invalid, or a validator crashed, for example on a string where it expects a date.
    """
    track_secrets(model, value)
    try:
        return model.model_validate_json(to_json(value))
    except ValueError:
        raise
    except Exception as error:
        raise ValueError(f"{model.__name__}: {type(error).__name__}: {truncated_message(error)}") from error


def build_tool_call(tool: AnyTool, key: str, request: JsonValue) -> Call[Any]:
    """Build the `Call` for a tool. Raise ValueError if the request does not match the tool's model."""
    return make_call(tool, key, parse_json_as_model(tool.request_type, request))


def make_call(tool: AnyTool, key: str, model: BaseModel) -> Call[Any]:
    """Build the `Call` for a validated request and its effect key."""
    call: Call[Any] = Call[tool.request_type].model_construct(  # type: ignore[name-defined]
        request=model, key=provider_key(key), undo_key=provider_undo_key(key)
    )
    return call


def build_call_from_input(tool: AnyTool, params: ForwardInput) -> Call[Any]:
    """Build the `Call` from activity input, which may use another version of the request model.

    Raises:
        ApplicationError: Type `ContractBroken` if the request is invalid. The tool was not called.
    """
    try:
        return build_tool_call(tool, params.key, rename_parameters(tool, params.request, params.parameters))
    except ValueError as error:
        message = f"{tool.name}: invalid request; the tool was not called: {truncated_message(error)}"
        raise contract_broken_error(message, state=None) from None


def rename_parameters(tool: AnyTool, request: JsonValue, stored_names: Sequence[str]) -> JsonValue:
    """Match renamed required parameters by position, as Temporal does."""
    fields = tool.request_type.model_fields
    if not isinstance(request, dict) or len(stored_names) > len(fields):
        return request
    renamed = {
        old: new
        for old, new in zip(stored_names, fields, strict=False)
        if old not in fields and new not in request and fields[new].is_required()
    }
    return {renamed.get(name, name): value for name, value in request.items()}


def add_defaults(tool: AnyTool, params: ForwardInput, call: Call[Any]) -> JsonValue:
    """Return the request with the defaults that this worker applies, so that a later release undoes the same call."""
    adapter, request = get_adapter(tool), rename_parameters(tool, params.request, params.parameters)
    defaults = (
        adapter.signature.encode_defaults(get_payload_converter()) if adapter else dump_request(call.request)
    )
    if adapter and isinstance(request, dict) and isinstance(defaults, dict):
        return defaults | request
    return _add_missing_fields(request, defaults, call.request)


def _add_missing_fields(sent: JsonValue, complete: JsonValue, parsed: object) -> JsonValue:
    """Keep the values that were sent, because validators may already have changed those in `complete`."""
    if isinstance(sent, list) and isinstance(complete, list) and isinstance(parsed, list | tuple):
        items = cast("Sequence[object]", parsed)
        is_aligned = len(sent) == len(complete) == len(items)
        return list(map(_add_missing_fields, sent, complete, items)) if is_aligned else sent
    if isinstance(sent, dict) and isinstance(complete, dict) and isinstance(parsed, BaseModel):
        unset = type(parsed).model_fields.keys() - parsed.model_fields_set
        return {name: value for name, value in complete.items() if name in unset} | {
            name: _add_missing_fields(value, complete.get(name), getattr(parsed, name, None))
            for name, value in sent.items()
        }
    return sent


async def record_baseline(
    tool: AnyTool, runtime: WorkerRuntime, call: Call[Any], attempt: AttemptContext, *, limit: timedelta
) -> None:
    """Store what an `undoable` lookup finds before the call, unless the lookup uses the idempotency key."""
    adapter = get_adapter(tool)
    lookup = adapter.lookup if adapter else None
    if lookup is None or lookup.is_keyed:
        return
    observe = lookup.observe if lookup.is_async else lookup.observe_blocking
    limit = min(limit / 2, tool.undo_timeout)
    try:
        async with asyncio.timeout(limit.total_seconds()):
            baseline = (await runtime.run_tool_function(observe, call, attempt, limit=limit)).to_baseline()
    except Exception:  # noqa: BLE001  (a failing lookup must not prevent the call)
        baseline = Baseline(lookup="unavailable")
    attempt.before = await attempt.store_before_image(dump_baseline(baseline))


async def run_precondition_check(
    tool: AnyTool, runtime: WorkerRuntime, call: Call[Any], attempt: AttemptContext, *, limit: timedelta
) -> timedelta:
    """Run the tool's `check` with half of the attempt's timeout and return the elapsed time.

    Raises:
        Refused: The call can no longer succeed.
        NothingHappened: The check failed with a retryable error. The next attempt repeats it.
    """
    assert tool.check is not None  # noqa: S101  (checked by the caller)
    half, started = limit / 2, time.monotonic()
    check_attempt = dataclasses.replace(attempt, deadline=attempt.deadline - half.total_seconds())
    try:
        await runtime.run_tool_function(tool.check, call, check_attempt, limit=half)
    except TooLate:
        raise
    except Exception as error:  # noqa: BLE001  (any error prevents the call)
        evidence = classify_error(error, tool.proves)
        message = f"{truncated_message(error)} (from the precondition check; the call was not made)"
        if evidence.try_again:
            raise NothingHappened(message, retry_after=evidence.retry_after) from None
        raise Refused(message) from None
    return timedelta(seconds=time.monotonic() - started)
