"""Reads a stored step with the current release of its tool, for the lookup, the undo and the dry run."""

from __future__ import annotations

import copy
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, fields, is_dataclass
from typing import Any, cast

from pydantic import BaseModel, JsonValue
from pydantic_core import to_jsonable_python

from rescind.adapters._declaration import get_adapter
from rescind.adapters._signature import get_set_fields
from rescind.contract._catalogue import AnyTool
from rescind.contract._models import Call, Receipt
from rescind.contract._serialization import strip_computed_fields
from rescind.contract._stored_models import ModelT, parse_stored_model
from rescind.evidence import Refused
from rescind.ledger._results import Fenced, RecordedStep, UndoGo
from rescind.protocol._origin import StepOrigin, parse_origin
from rescind.worker._attempt import LOST_BEFORE_IMAGE, LOST_BEFORE_IMAGE_MESSAGE
from rescind.worker._call import make_call, rename_parameters
from rescind.worker._failures import truncated_message
from rescind.worker._origin import explain_missing_context
from rescind.worker._result import split_result_version


class UnreadableStepError(ValueError):
    """The tool's current release cannot interpret a stored step. The message is meant for operators."""


class UnreadableResultError(UnreadableStepError):
    """Only the result is unreadable, so the tool's lookup may recover it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredStep:
    """A step as the ledger returns it. `key` is the effect key and `version` the tool's version at that time."""

    key: str
    version: int
    request: JsonValue
    result: JsonValue = None
    before: JsonValue = None
    origin: StepOrigin | None = None


def to_stored_step(key: str, row: UndoGo | Fenced | RecordedStep) -> StoredStep:
    """Convert the result of a ledger call."""
    return StoredStep(
        key=key,
        version=row.version or 1,
        request=row.request,
        result=row.result,
        before=row.before,
        origin=parse_origin(row.origin),
    )


def read_receipt(tool: AnyTool, stored: StoredStep) -> Receipt[Any, Any]:
    """Build the compensation's input, or raise `UnreadableStepError`. Calls neither the provider nor the ledger."""
    stored = upgrade_step(tool, stored)
    call = read_call(tool, stored)
    with _explain_failure(tool, "result", UnreadableResultError):
        result = _parse(tool.result_type, strip_computed_fields(tool.result_type, stored.result))
        if (adapter := get_adapter(tool)) and adapter.declared.undo_args:
            _reject_renames(stored.result, {"value": adapter.signature.decode_result(result.value)})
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
    stored = upgrade_step(tool, stored)
    request = rename_parameters(tool, stored.request, stored.origin.parameters if stored.origin else ())
    with _explain_failure(tool, "request"):
        parsed = _parse(tool.request_type, request)
        if adapter := get_adapter(tool):  # its model keeps the arguments as JSON
            _reject_renames(request, adapter.signature.decode_arguments(get_set_fields(parsed)))
        return make_call(tool, stored.key, parsed)


def upgrade_step(tool: AnyTool, stored: StoredStep) -> StoredStep:
    """Convert a step to the tool's current version, or raise `UnreadableStepError`."""
    if stored.version == tool.version:
        return stored
    with _explain_failure(tool, "request or result"):
        if stored.version > tool.version or tool.upgrade is None:
            raise ValueError(
                f"it was written by version {stored.version}, and this worker has {tool.version}"
            )
        result, result_version = split_result_version(stored.result)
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
        return StoredStep(key=stored.key, version=tool.version, origin=None, **upgraded)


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


def _parse(model: type[ModelT], stored: JsonValue) -> ModelT:
    parsed = parse_stored_model(model, stored)
    _reject_renames(stored, parsed)
    return parsed


def _reject_renames(stored: JsonValue, parsed: object) -> None:
    for old, new in _find_possible_renames(stored, parsed):
        raise ValueError(
            f"{old!r} was removed and {new!r} was added, so a default may replace a stored value"
        )


def _find_possible_renames(stored: JsonValue, parsed: object) -> Iterator[tuple[str, str]]:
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
        yield from ((old, new) for new in sorted(added) if _can_replace(members[new], stored[old]))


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
        return (
            members,
            {name for name in defaulted - stored.keys() if members[name] not in stored.values()},
            set(),
        )
    return cast("dict[str, object]", parsed) if isinstance(parsed, dict) else {}, set(), set()


def _can_replace(default: object, stored: JsonValue) -> bool:
    value = to_jsonable_python(default, fallback=repr)
    return stored not in (None, "", value) and (value is None or type(value) is type(stored))
