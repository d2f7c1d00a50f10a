"""Reads a stored step with the current release of its tool, for the lookup, the undo and the dry run."""

from __future__ import annotations

import copy
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, cast

from pydantic import BaseModel, JsonValue
from pydantic_core import to_jsonable_python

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
        return make_call(tool, stored.key, _parse(tool.request_type, request))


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
        return StoredStep(key=stored.key, version=tool.version, **upgraded)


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
    for old, new in _find_possible_renames(stored, parsed):
        raise ValueError(
            f"{old!r} was removed and {new!r} was added, so a default may replace a stored value"
        )
    return parsed


def _find_possible_renames(stored: JsonValue, parsed: object) -> Iterator[tuple[str, str]]:
    """Yield each removed field together with a new field whose default may have taken its place."""
    if isinstance(stored, list) and isinstance(parsed, list | tuple):
        for pair in zip(stored, cast("Sequence[object]", parsed), strict=False):
            yield from _find_possible_renames(*pair)
    if not isinstance(stored, dict) or not isinstance(parsed, BaseModel | dict):
        return
    members = dict(cast("dict[str, object]", parsed))
    for name in stored.keys() & members.keys():
        yield from _find_possible_renames(stored[name], members[name])
    if isinstance(parsed, BaseModel):
        aliases = {field.alias for field in type(parsed).model_fields.values()}
        removed = sorted(stored.keys() - members.keys() - aliases)
        added = sorted(members.keys() - parsed.model_fields_set)
        yield from ((old, new) for old in removed for new in added if _can_replace(members[new], stored[old]))


def _can_replace(default: object, stored: JsonValue) -> bool:
    value = to_jsonable_python(default, fallback=repr)
    return stored not in (None, "", value) and (value is None or type(value) is type(stored))
