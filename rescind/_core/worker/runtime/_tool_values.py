"""Converts between stored JSON and a tool's call, result and receipt, and runs the checks that precede a call.

A new call is built by `build_call_from_input`, and stored with `add_defaults` and `serialize_result`. A later release
of the tool may read it back, through `read_call` for a lookup or `read_receipt` for a compensation.

Reading must not change what was requested. If a field was renamed, validation would silently drop its stored value and
give the new field its default. `_reject_renames` detects that, and the step is then unreadable. `find_false_renames`
runs the same detection on a new request, so that what it already finds there is not held against the step later.
"""

import copy
import dataclasses
import hashlib
import json
import time
from collections.abc import Collection, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, fields, is_dataclass
from datetime import timedelta
from typing import Any, NamedTuple, cast

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json, to_jsonable_python

from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._default_fields import has_only_declared_keys
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.contract._models import Call, Receipt
from rescind._core.contract._sensitive import track_secrets
from rescind._core.contract._serialization import dump_request, parse_stored_model, strip_computed_fields
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._step_row import StepRow
from rescind._core.protocol._keys import provider_key, provider_undo_key
from rescind._core.protocol._payloads import RESULT_VERSION_KEY, ForwardInput
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.worker.runtime._attempt import LOST_BEFORE_IMAGE, LOST_BEFORE_IMAGE_MESSAGE, AttemptContext
from rescind._core.worker.runtime._failures import TooLate, contract_broken_error, truncated_message
from rescind._core.worker.runtime._origin import explain_missing_context
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.evidence import NothingHappened, Refused, classify_error

_MAX_REPR_CHARS = 500


LOST_VERSION = 2**31 - 1
"""The version of a rebuilt step whose history has none. It exceeds any real one."""

_encode_strict_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def build_tool_call(tool: AnyTool, key: str, request: JsonValue) -> Call[Any]:
    """Build the `Call` for a tool.

    Raises:
        ValueError: The request is invalid, or a validator crashed, for example on a string where it expects a date.
    """
    model = tool.request_type
    track_secrets(model, request)
    try:
        return make_call(tool, key, model.model_validate_json(to_json(request)))
    except ValueError:
        raise
    except Exception as error:
        raise ValueError(f"{model.__name__}: {type(error).__name__}: {truncated_message(error)}") from error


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
    track_secrets(tool.request_type, params.request, params.sensitive)
    try:
        return build_tool_call(tool, params.key, _rename_parameters(tool, params.request, params.parameters))
    except ValueError as error:
        message = f"{tool.name}: invalid request; the tool was not called: {truncated_message(error)}"
        raise contract_broken_error(message, state=None) from None


def _rename_parameters(tool: AnyTool, request: JsonValue, stored_names: Sequence[str]) -> JsonValue:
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
    request = _rename_parameters(tool, params.request, params.parameters)
    defaults = get_step_kind(tool).encode_defaults()
    if defaults is not None and isinstance(request, dict):
        return defaults | request
    return _add_missing_fields(request, dump_request(call.request), call.request)


def find_false_renames(tool: AnyTool, request: JsonValue) -> tuple[str, ...]:
    """Return a checksum for each part of a new request that `read_call` would take for a rename.

    An ignored `curency` beside a defaulted `currency` is one. The request cannot store that default instead, because a
    compensation may ask which fields were set.
    """
    if not _has_nested_values(request):
        return ()
    with suppress(Exception):  # the call itself reports an argument that cannot be decoded
        if has_only_declared_keys(tool.request_type, request):  # this saves decoding a large argument again
            return ()
        parsed = parse_stored_model(tool.request_type, request)
        arguments = get_step_kind(tool).decode_request(parsed)
        renames = {*_find_possible_renames(request, parsed), *_find_possible_renames(request, arguments)}
        return tuple(sorted(rename.compute_checksum() for rename in renames))
    return ()


def _has_nested_values(request: JsonValue) -> bool:
    return isinstance(request, dict) and any(isinstance(value, dict | list) for value in request.values())


def _add_missing_fields(sent: JsonValue, complete: JsonValue, parsed: object) -> JsonValue:
    """Return the `sent` JSON with the defaults of the fields that it omits, at any depth.

    `parsed` is the validated request, and `complete` its JSON. Only the defaults are taken from `complete`, because
    validators may already have changed its other values.
    """
    if isinstance(sent, list) and isinstance(complete, list) and isinstance(parsed, list | tuple):
        items = cast("Sequence[object]", parsed)
        is_aligned = len(sent) == len(complete) == len(items)
        return list(map(_add_missing_fields, sent, complete, items, strict=True)) if is_aligned else sent
    if isinstance(sent, dict) and isinstance(complete, dict) and isinstance(parsed, BaseModel):
        unset = type(parsed).model_fields.keys() - parsed.model_fields_set
        defaults = {name: value for name, value in complete.items() if name in unset}
        return defaults | {
            name: _add_missing_fields(value, complete.get(name), getattr(parsed, name, None))
            for name, value in sent.items()
        }
    return sent


@dataclass(frozen=True, slots=True)
class SerializedResult:
    """A tool's result after serialization.

    Attributes:
        value: The JSON value, or None if the result is not JSON-serializable.
        error: Why the result cannot be returned to the workflow, or None if it is valid.
        size: The encoded size in bytes.
    """

    value: JsonValue
    error: str | None = None
    size: int = 0


def serialize_result(tool: AnyTool | None, result: object, *, stored: bool = False) -> SerializedResult:
    """Serialize and validate a result. Never raises, because the effect has already been applied.

    Lone surrogates, bytes that are not UTF-8, NaN and infinities are not JSON-serializable.
    `result` is the tool's return value or its `stored` JSON form, which may have fields that were removed since. It is
    not validated if the tool is unknown (None).
    """
    try:
        value = to_jsonable_python(result, round_trip=True, fallback=repr)
        value, _ = _split_result_version(value)
        if tool is not None:
            value = strip_computed_fields(tool.result_type, value)
            track_secrets(tool.result_type, value)
        text = _encode_strict_json(value).encode()
    except Exception as error:  # noqa: BLE001  (a tool's own serializer may raise anything)
        return SerializedResult(
            None,
            f"returned a value that is not JSON-serializable ({truncated_message(error)}): {_safe_repr(result)}",
        )
    try:
        if tool is not None and stored:
            parse_stored_model(tool.result_type, value)
        elif tool is not None:
            tool.result_type.model_validate_json(text)
    except Exception as error:  # noqa: BLE001  (a tool's own validator may raise anything)
        return SerializedResult(value, f"returned an invalid result: {truncated_message(error)}", len(text))
    return SerializedResult(value, size=len(text))


def tag_result_version(tool: AnyTool, result: JsonValue, step_version: int | None) -> JsonValue:
    """Mark a result for a step that another version of the tool began, so that the result is not upgraded."""
    if isinstance(result, dict) and step_version not in (None, tool.version):
        return {**result, RESULT_VERSION_KEY: tool.version}
    return result


def _split_result_version(result: JsonValue) -> tuple[JsonValue, JsonValue]:
    """Return a stored result without the mark of `tag_result_version`, and the marked version or None."""
    if not isinstance(result, dict) or RESULT_VERSION_KEY not in result:
        return result, None
    unmarked = {name: value for name, value in result.items() if name != RESULT_VERSION_KEY}
    return unmarked, result[RESULT_VERSION_KEY]


def _safe_repr(result: object) -> str:
    try:
        return truncate_and_escape(repr(result))[:_MAX_REPR_CHARS]
    except Exception:  # noqa: BLE001  (a custom `repr` may raise anything)
        return f"a {type(result).__name__}"


class UnreadableStepError(ValueError):
    """The tool's current release cannot interpret a stored step. The message is meant for operators."""


class LostStepError(UnreadableStepError):
    """The ledger has lost the step's request or version, so no later release can read it either."""


class UnreadableResultError(UnreadableStepError):
    """Only the result is unreadable, so the tool's lookup may recover it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredStep:
    """A step as the ledger returns it. `key` is the effect key and `version` the tool's version at that time.

    An upgrade moves `origin` to `earlier_origin`, because it describes the request as it was before.
    """

    key: str
    version: int
    request: JsonValue
    result: JsonValue = None
    before: JsonValue = None
    origin: StepOrigin | None = None
    earlier_origin: StepOrigin | None = None


def to_stored_step(key: str, row: StepRow) -> StoredStep:
    """Convert the result of a ledger call."""
    origin: Any = (
        row.stored_origin or {}
    )  # has the version of a rebuilt step until a worker completes that step
    return StoredStep(
        key=key,
        version=row.version or origin.get("version") or 1,
        request=row.request,
        result=row.result,
        before=row.before,
        origin=row.origin,
    )


def read_receipt(tool: AnyTool, stored: StoredStep) -> Receipt[Any, Any]:
    """Build the compensation's input, or raise `UnreadableStepError`. Calls neither the provider nor the ledger."""
    stored = upgrade_step(tool, stored)
    call = read_call(tool, stored)
    with _explain_failure(tool, "result", UnreadableResultError):
        result = _parse(tool.result_type, strip_computed_fields(tool.result_type, stored.result))
        _reject_renames(stored.result, get_step_kind(tool).decode_result(result))
    return make_receipt(tool, call, stored.before, result)


class _ReceiptWithoutBeforeImage(Receipt[Any, Any]):
    """Stops a compensation only if it reads the lost before-image."""

    def __getattribute__(self, name: str) -> Any:
        if name == "before":
            raise Refused(LOST_BEFORE_IMAGE_MESSAGE)
        return super().__getattribute__(name)


def make_receipt(tool: AnyTool, call: Call[Any], before: JsonValue, result: object) -> Receipt[Any, Any]:
    """Build a receipt from parts that are already validated."""
    if before == LOST_BEFORE_IMAGE:
        return _ReceiptWithoutBeforeImage.model_construct(call=call, result=result)
    return Receipt[tool.request_type, tool.result_type].model_construct(  # type: ignore[name-defined]
        call=call, before=before, result=result
    )


def read_call(tool: AnyTool, stored: StoredStep) -> Call[Any]:
    """Build the lookup's input. Raise `UnreadableStepError` if it is unreadable or the step's headers are lost."""
    if problem := explain_missing_context():
        raise UnreadableStepError(problem)
    track_secrets(tool.request_type, stored.request, stored.origin.undo.sensitive if stored.origin else ())
    stored = upgrade_step(tool, stored)
    request = _rename_parameters(tool, stored.request, stored.origin.parameters if stored.origin else ())
    origin = stored.origin or stored.earlier_origin
    false_renames = origin.false_renames if origin else ()
    with _explain_failure(tool, "request"):
        parsed = _parse(tool.request_type, request, false_renames)
        _reject_renames(request, get_step_kind(tool).decode_request(parsed), false_renames)
        return make_call(tool, stored.key, parsed)


def upgrade_step(tool: AnyTool, stored: StoredStep) -> StoredStep:
    """Convert a step to the tool's current version, or raise `UnreadableStepError`."""
    if stored.request is None or stored.version == LOST_VERSION:
        lost = "request, which no history has for a quick step" if stored.request is None else "tool version"
        raise LostStepError(
            f"a restore or failover of the ledger lost the step's {lost}. Nothing was called. "
            "To undo the step, do so manually and run `rescind resolve`"
        )
    if stored.version == tool.version:
        return stored
    with _explain_failure(tool, "request or result"):
        if stored.version > tool.version or tool.upgrade is None:
            raise ValueError(
                f"it was written by version {stored.version}, and this worker has {tool.version}"
            )
        # `upgrade` expects values of the step's version, so it gets no result that another version produced.
        result, result_version = _split_result_version(stored.result)
        values = {
            "request": stored.request,
            "result": None if result_version else result,
            "before": stored.before,
        }
        upgraded = values | tool.upgrade(stored.version, copy.deepcopy(values))
        if stored.before == LOST_BEFORE_IMAGE:
            upgraded["before"] = LOST_BEFORE_IMAGE
        if result_version == tool.version:
            upgraded["result"] = result
        return StoredStep(
            key=stored.key, version=tool.version, origin=None, earlier_origin=stored.origin, **upgraded
        )


@contextmanager
def _explain_failure(
    tool: AnyTool, subject: str, error_type: type[UnreadableStepError] = UnreadableStepError
) -> Generator[None]:
    try:
        yield
    except Exception as error:  # validators and upgrade hooks may raise anything
        kind = "" if isinstance(error, ValueError) else f"{type(error).__name__}: "
        raise error_type(
            f"the current version of {tool.name} cannot read the stored {subject}: {kind}{truncated_message(error)}. "
            "Deploy the release that wrote it, or a higher `version` with an `upgrade` function"
        ) from error


def _parse[ModelT: BaseModel](
    model: type[ModelT], stored: JsonValue, false_renames: Collection[str] = ()
) -> ModelT:
    parsed = parse_stored_model(model, stored)
    _reject_renames(stored, parsed, false_renames)
    return parsed


class _Rename(NamedTuple):
    """A stored key that the class named `owner` lacks, and a field of that class that got its default."""

    owner: str
    old: str
    new: str

    def compute_checksum(self) -> str:
        """Return the form that the ledger stores, so it must never change."""
        return hashlib.sha256(json.dumps(self).encode()).hexdigest()[:16]


def _reject_renames(stored: JsonValue, parsed: object, false_renames: Collection[str] = ()) -> None:
    """Raise `ValueError` for a possible rename whose checksum is not among the step's `false_renames`."""
    known = set(false_renames)
    for rename in _find_possible_renames(stored, parsed):
        if rename.compute_checksum() not in known:
            raise ValueError(
                f"{rename.old!r} was removed and {rename.new!r} was added, so a default may replace a stored value"
            )


def _find_possible_renames(stored: JsonValue, parsed: object) -> Iterator[_Rename]:
    """Yield each removed field together with a new field whose default may have taken its place."""
    if isinstance(stored, list) and isinstance(parsed, list | tuple):
        for pair in zip(stored, cast("Sequence[object]", parsed), strict=False):
            yield from _find_possible_renames(*pair)
        return
    if not isinstance(stored, dict):
        return
    members, added, aliases = _list_members(parsed, stored)
    for name in stored.keys() & members.keys():
        yield from _find_possible_renames(stored[name], members[name])
    for old in sorted(stored.keys() - members.keys() - aliases):
        for new in sorted(added):
            if _can_replace(members[new], stored[old]):
                yield _Rename(type(parsed).__name__, old, new)


def _list_members(
    parsed: object, stored: dict[str, JsonValue]
) -> tuple[dict[str, object], set[str], set[str | None]]:
    """Return a value's members, the names of those that got a default, and its fields' aliases."""
    if isinstance(parsed, BaseModel):
        aliases = {field.alias for field in type(parsed).model_fields.values()}
        return dict(parsed), dict(parsed).keys() - parsed.model_fields_set, aliases
    if is_dataclass(parsed):
        members: dict[str, object] = {
            field.name: getattr(parsed, field.name, None) for field in fields(parsed)
        }
        defaulted = {field.name for field in fields(parsed) if members[field.name] is field.default}
        # A custom converter may store a field under another name.
        added = {name for name in defaulted - stored.keys() if members[name] not in stored.values()}
        return members, added, set()
    if isinstance(parsed, dict):
        return cast("dict[str, object]", parsed), set(), set()
    return {}, set(), set()


def _can_replace(default: object, stored: JsonValue) -> bool:
    """Return whether a new field with this default could be a removed field that had the `stored` value."""
    value = to_jsonable_python(default, fallback=repr)
    if stored in (None, "", value):  # the default loses nothing
        return False
    return value is None or type(value) is type(stored)


async def run_precondition_check(
    tool: AnyTool, runtime: WorkerRuntime, call: Call[Any], attempt: AttemptContext, *, limit: timedelta
) -> timedelta:
    """Run the tool's `check` with half of the attempt's timeout and return the elapsed time.

    Raises:
        Refused: The call can no longer succeed.
        NothingHappened: The check failed with a retryable error. The next attempt repeats it.
    """
    assert tool.check is not None  # noqa: S101  (checked by the caller)
    half = limit / 2
    started = time.monotonic()
    check_attempt = dataclasses.replace(attempt, deadline=attempt.deadline - half.total_seconds())
    try:
        await runtime.run_tool_function(tool.check, call, check_attempt, limit=half)
    except Exception as error:  # noqa: BLE001  (any error prevents the call)
        raise to_unsent_error(tool, error, "from the precondition check; ") from None
    return timedelta(seconds=time.monotonic() - started)


def to_unsent_error(tool: AnyTool, error: Exception, prefix: str = "") -> Exception:
    """Return the error of a read that precedes the call as one that had no effect."""
    if isinstance(error, TooLate):
        return error
    evidence = classify_error(error, tool.proves)
    message = f"{truncated_message(error)} ({prefix}the call was not made)"
    if evidence.try_again:
        return NothingHappened(message, retry_after=evidence.retry_after)
    return Refused(message)
