"""The guesses of 0.3.0, kept for declarations that state nothing. Do not add to them: add an option instead.

| Without | This module guesses |
|---|---|
| `effect_id` | from the look of a result, whether equal calls yielded one effect |
| `acts_on` | from the request fields that a tool read, which record its `SetFields` describes |
| `lookup_by_key` | from its call to `idempotency_key()`, that a lookup searches by key |

The first two can only stop a saga or an undo, with a message that names the option.
"""

from __future__ import annotations

import dis
import inspect
import itertools
import json
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_jsonable_python

from rescind._core.adapters._activity_context import idempotency_key
from rescind._core.contract._models import ALL_FIELDS
from rescind._core.contract._tool import AnyTool

ID_PREFIX = "id:"
"""Marks the fingerprint of a result with an ID, which the ledger compares across workflow IDs without `acts_on`."""

PREVIOUS_VALUE_PREFIX = "previous:"
"""Marks the fingerprint of a setter that is its own undo, which cannot remove what an earlier call did."""

ID_FIELD = re.compile(r"(?:^|_)(?:id|ref|reference|number)$|I[dD]$")
_TOKEN = re.compile(r"(?=.*[A-Za-z])\S{5,200}")
_WORD = re.compile(r"[^\W_]+")

_Scalar = str | int | float


@dataclass(frozen=True)
class CompletedCall:
    """A call that used no idempotency key. `derive_undo_arguments` is None if the undo never receives the result."""

    arguments: JsonValue
    value: JsonValue
    derive_undo_arguments: Callable[[], Sequence[Any]] | None
    has_lookup: bool
    is_idempotent: bool | None
    is_own_undo: bool = False


def detect_shared_effect(call: CompletedCall, scope: str) -> tuple[str, str] | None:
    """Return the prefix of a fingerprint and the text to hash, or None if an equal call has an effect of its own."""
    if call.is_idempotent is False and not (call.has_lookup or call.derive_undo_arguments):
        return None  # declared to add up, like a counter, and nothing uses the result
    given = {value for _, value in _iter_scalars(call.arguments)}
    returned = [(field, value) for field, value in _iter_scalars(call.value) if value not in given]
    passed = _collect_undo_values(call) if returned else set[_Scalar]()
    names = {value for value in given if isinstance(value, str)} or given
    needs_result = passed.isdisjoint(names)  # then only the result can tell the undo what to remove
    words = {word for name in given for word in _WORD.findall(str(name))[-1:]}
    ids = {
        repr(value)
        for field, value in returned
        if (needs_result and value in passed) or _is_id(call, field, value, words, is_passed=value in passed)
    }
    if call.is_own_undo and any(value in passed for _, value in returned):
        return PREVIOUS_VALUE_PREFIX, json.dumps(call.value, sort_keys=True)
    if ids:  # the rest of the result may differ, such as `created=False`
        return ID_PREFIX, json.dumps([scope, sorted(ids)])
    if call.has_lookup or any(value in passed for _, value in returned):
        return "", json.dumps(call.value, sort_keys=True)
    return None


def _is_id(
    call: CompletedCall, field: str, value: _Scalar, argument_words: set[str], *, is_passed: bool
) -> bool:
    is_token = isinstance(value, str) and bool(_TOKEN.fullmatch(value))
    is_derived = is_token and not argument_words.isdisjoint(_WORD.findall(str(value)))
    is_opaque = is_token and any(map(str.isdigit, str(value)))
    is_named = bool(ID_FIELD.search(field))
    if is_passed:
        return is_named or is_derived or is_opaque
    if field and not is_named:
        return False
    # Equal arguments always yield an equal derived name, so the declaration must show that a call is not additive.
    return (call.has_lookup or bool(call.is_idempotent)) if is_derived else is_named or is_opaque


def _collect_undo_values(call: CompletedCall) -> set[_Scalar]:
    if call.derive_undo_arguments:
        with suppress(Exception):  # the undo reports an error in `undo_args`
            arguments = to_jsonable_python(call.derive_undo_arguments(), serialize_unknown=True)
            return {value for _, value in _iter_scalars(arguments)}
    return set()


def _iter_scalars(value: JsonValue, field: str = "") -> Iterator[tuple[str, _Scalar]]:
    """Yield the numbers and non-empty strings in a value, each with the name of its field."""
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _iter_scalars(item, name)
    elif isinstance(value, list):
        for item in value:
            yield from _iter_scalars(item, field)
    elif value is not None and value != "" and not isinstance(value, bool):
        yield field, value


def infer_record_names(
    tool: AnyTool, request: JsonValue, reads: Collection[str], written: dict[str, JsonValue]
) -> list[str]:
    """Name the record of a `SetFields` tool, given the attributes of the request that it has read."""
    # Equal requests must match even if the tool read different fields, for example because of a cache.
    views = (request, _drop_unread_fields(tool, request, reads))
    return [infer_record_name(tool.name, view, written) for view in views]


def _drop_unread_fields(tool: AnyTool, request: JsonValue, reads: Collection[str]) -> JsonValue:
    if (
        ALL_FIELDS in reads
        or not reads
        or not isinstance(request, dict)
        or tool.request_type.__private_attributes__
    ):
        return request
    fields = tool.request_type.model_fields
    return {name: value for name, value in request.items() if name in reads or name not in fields}


def infer_record_name(tool: str, request: JsonValue, written: dict[str, JsonValue]) -> str:
    """Name the record of a tool without `acts_on` by the request fields that do not supply the written values."""
    given = request if isinstance(request, dict) else {}
    identity = {name: value for name, value in given.items() if value not in (None, written)}
    for field, value in written.items():
        equal = [name for name in identity if identity[name] == value and name not in written]
        # If several are equal, prefer `new_plan` for `plan`, and then the last: IDs usually come first.
        sources = [field] if field in given else [name for name in equal if field in name] or equal
        if sources:
            identity.pop(sources[-1], None)
    return json.dumps([tool, identity], sort_keys=True)


def may_call_idempotency_key(function: Callable[..., Any]) -> bool:
    """Like `refers_to_idempotency_key`, but also under a decorator, and as `rescind.idempotency_key`.

    An attribute of the same name, such as `payment.idempotency_key`, does not count.
    """
    function = inspect.unwrap(getattr(function, "__func__", function))
    return refers_to_idempotency_key(function) or (
        inspect.isfunction(function)
        and any(
            owner.opname == "LOAD_GLOBAL"
            and inspect.ismodule(module := function.__globals__.get(owner.argval))
            and attribute.argval == "idempotency_key"
            and getattr(module, "idempotency_key", None) is idempotency_key
            for owner, attribute in itertools.pairwise(dis.get_instructions(function))
        )
    )


def refers_to_idempotency_key(function: Callable[..., Any]) -> bool:
    """Return whether a function's own code names `idempotency_key`."""
    function = getattr(function, "__func__", function)
    return inspect.isfunction(function) and any(
        instruction.opname == "LOAD_GLOBAL"
        and function.__globals__.get(instruction.argval) is idempotency_key
        for instruction in dis.get_instructions(function)
    )
