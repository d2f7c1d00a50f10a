"""Compares a workflow's call to a compensation with the call that a step's undo would make.

Only a declaration can say whether a number is an ID or an amount. `revoke(account, 5)` after `revoke(account, 70)` may
undo a part of the same step, while `refund(customer, 42)` after `refund(customer, 41)` may name another payment. Both
have the same form, so without `effect_id` such a step goes to an operator. A text that differs is usually another ID,
but it can be an amount such as `"30 EUR"`. The step's undo then runs, and is reported as `unverified`.
"""

from __future__ import annotations

import dataclasses
import hashlib
import inspect
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from string import Formatter
from typing import Any, TypeAlias, cast

from pydantic import BaseModel, JsonValue

from rescind._core.adapters._declaration import get_adapter
from rescind._core.adapters._detection import ID_FIELD
from rescind._core.adapters._methods import MissingInstanceError
from rescind._core.adapters._remote import REMOTE_DECLARATIONS, RemoteDeclaration
from rescind._core.adapters._signature import (
    PAYLOAD_WRAPPER_KEY,
    ActivityParameter,
    AdaptedSignature,
    encode_value,
    get_payload_converter,
)
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES, UndoableActivity
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._resources import fill_resource_templates
from rescind._core.contract._tool import AnyTool

Declaration: TypeAlias = UndoableActivity | RemoteDeclaration

ArgumentDigests: TypeAlias = Mapping[str, Sequence[str]]
"""The hashes of the texts and numbers in a call's arguments, by the hash of their path. The ledger stores them."""

_Path: TypeAlias = tuple[int | str, ...]

_NUMBER = re.compile(r"[-+]?[\d.,]+(e[-+]?\d+)?")


class Overlap(Enum):
    """Whether a call that is not a step's undo can undo some of the step."""

    NONE = auto()
    POSSIBLE = auto()
    """It appears to name another effect, but nothing proves that."""
    PRESUMED = auto()


class CompensationCall(FrozenModel):
    """A call with encoded arguments. `target` is an activity's task queue, or the endpoint of the Nexus `service`."""

    name: str
    service: str | None
    target: str
    arguments: list[JsonValue]

    def digest_arguments(self) -> dict[str, list[str]]:
        """Return the `ArgumentDigests`."""
        digests: dict[str, list[str]] = {}
        for position, argument in enumerate(self.arguments):
            for path, text in _iter_values(argument, str(position)):
                digests.setdefault(_hash(path), []).append(_hash(text))
        return digests


def find_compensated_tools(service: str | None, name: str) -> dict[str, Declaration]:
    """Return the declarations that have this activity or Nexus operation as their undo, by tool name."""
    local = () if service else UNDOABLE_ACTIVITIES.values()
    remote = REMOTE_DECLARATIONS.items()
    return {
        **{item.tool.name: item for item in local if item.declared.undo_name == name},
        **{tool: item for tool, item in remote if (item.service, item.undo) == (service, name)},
    }


def find_declaration(tool: str) -> Declaration | None:
    """Return the declaration of the tool with this name."""
    local = (item for item in UNDOABLE_ACTIVITIES.values() if item.tool.name == tool)
    return REMOTE_DECLARATIONS.get(tool) or next(local, None)


def find_reversed_tools(tool: str) -> dict[str, Declaration]:
    """Return the declarations whose compensation an irreversible tool calls, by tool name."""
    opposite = find_declaration(tool)
    if opposite is None or opposite.tool.is_reversible:
        return {}
    if isinstance(opposite, RemoteDeclaration):
        return find_compensated_tools(opposite.service, opposite.name)
    # `undoable_tool` wraps the same function once as a tool and once as an undo, which is no activity.
    return find_compensated_tools(None, opposite.name) | {
        item.tool.name: item
        for item in UNDOABLE_ACTIVITIES.values()
        if getattr(item.declared.undo, "rescind_source", item.declared.undo)
        == getattr(opposite.do, "rescind_source", opposite.do)
    }


def find_opposite_tools(declaration: Declaration) -> dict[str, Declaration]:
    """Return the irreversible declarations that call this one's compensation, by tool name."""
    every: list[Declaration] = [*UNDOABLE_ACTIVITIES.values(), *REMOTE_DECLARATIONS.values()]
    return {
        item.tool.name: item
        for item in every
        if not item.tool.is_reversible and declaration.tool.name in find_reversed_tools(item.tool.name)
    }


def rebuild_call(declaration: Declaration, request: Any) -> CompensationCall:
    """Return the call of a step, given its stored request. If that is unreadable, the call rules out no step."""
    arguments = list[JsonValue]()
    target = ""
    with suppress(Exception):
        if isinstance(declaration, RemoteDeclaration):
            arguments = [request[name] for name in declaration.parameters if name in request]
            target = request["remote_target"]
        else:
            values = declaration.declared.signature.to_positional(request)
            arguments = [encode_value(value, get_payload_converter()) for value in values]
    service = declaration.service if isinstance(declaration, RemoteDeclaration) else None
    return CompensationCall(name=declaration.name, service=service, target=target, arguments=arguments)


class StepUndo:
    """The call that a step's undo would make, given the step's stored request and result.

    It matches no call, and rules out none, if it cannot be built: `undo_args` may need a result that the step lacks.
    `needs_worker` is True if `undo_args` is a method that needs the worker's instance.

    Args:
        declaration: The step's declaration.
        request: The step's stored request.
        result: The step's stored result.
        registered: A worker's tool, which knows the parameters of a compensation that is declared by name.
    """

    def __init__(
        self,
        declaration: Declaration,
        request: JsonValue,
        result: JsonValue,
        registered: AnyTool | None = None,
    ) -> None:
        self._declaration = declaration
        self._parameters = list[ActivityParameter]()
        self._request = request if isinstance(request, dict) else {}
        self._result = result.get("value") if isinstance(result, dict) else None
        self._own = _list_texts(self._request) | _list_texts(self._result)
        self._issued = self._own - _list_texts(self._request)
        self._declared = declaration if isinstance(declaration, RemoteDeclaration) else declaration.declared
        if adapter := get_adapter(registered or declaration.tool):
            self._declared = adapter.declared  # whose methods are bound
        self.needs_worker = False
        self._registered, self._has_result = registered, result is not None
        self._arguments: list[JsonValue] | None = None
        self._passed: dict[int, JsonValue] = {}
        self._defaulted_fields: dict[int, set[str]] = {}
        if isinstance(request, dict):
            with suppress(Exception):  # the error of `undo_args` is reported by the undo
                try:
                    self._arguments = self._derive_arguments()
                except MissingInstanceError:
                    self.needs_worker = True

    def matches(self, call: CompensationCall, queue: str | None, *, allow_further: bool = False) -> bool:
        """Return whether the call has the undo's target and arguments.

        Args:
            call: The workflow's call.
            queue: The task queue that ran the step, or None if it is unknown.
            allow_further: Ignore the parameters, and the fields of an argument, that the undo leaves at their defaults.
        """
        is_remote = isinstance(self._declaration, RemoteDeclaration)
        target = self._request.get("remote_target") if is_remote else queue
        if self._arguments is None or target not in (None, call.target):
            return False
        count = max(len(self._arguments), len(call.arguments))
        given = self._add_defaults(call.arguments, count)
        if not allow_further:
            return given == self._add_defaults(self._arguments, count)
        return all(
            position < len(given) and self._drop_defaulted(position, given[position]) == value
            for position, value in self._passed.items()
        )

    @property
    def passes_effect_id(self) -> bool:
        """Whether the undo passes a value that only the call's result supplies, or the declared `effect_id`."""
        name = self._identify(self._request, self._result)
        return any(text == name or text in self._issued for _, text in self._list_passed())

    def compare(self, call: CompensationCall) -> Overlap:
        """Decide by `effect_id`, then by `acts_on`, then by the values. Without a result, the answer is provisional."""
        is_shared = _shares_resource(self._declaration, call, self._request)
        name = self._identify(self._request, self._result) if self._has_result else None
        if is_shared is False or (name and self._identify(*self._substitute(call)) not in (None, name)):
            return Overlap.NONE
        if not self._has_result and (not is_shared or self._declared.options.get("effect_id")):
            return Overlap.POSSIBLE
        return Overlap.PRESUMED if is_shared else self.compare_digests(call.digest_arguments())

    def compare_digests(self, call: ArgumentDigests) -> Overlap:
        """Like `compare`, for a recorded call. An `effect_id` can rule it out only if the undo passes that very ID."""
        passed = self._list_passed()
        given = {digest for digests in call.values() for digest in digests}
        if any(PAYLOAD_WRAPPER_KEY in path for path, _ in passed):  # it may hide an ID and an amount
            return Overlap.PRESUMED

        def replaces(values: list[tuple[str, str]]) -> bool:
            return bool(values) and all(
                _hash(path) in call and _hash(text) not in given for path, text in values
            )

        if self._declared.options.get("effect_id"):
            name = self._identify(self._request, self._result)
            return (
                Overlap.NONE if replaces([item for item in passed if item[1] == name]) else Overlap.PRESUMED
            )
        fields = _list_resource_fields(self._declaration.tool)
        if fields and given.issuperset(map(_hash, _list_texts([self._request.get(name) for name in fields]))):
            return Overlap.PRESUMED
        ids, is_named = self._choose_ids(passed)
        is_amount = not is_named and all(_NUMBER.fullmatch(text) for _, text in ids)
        aliases = {_hash(text) for text in self._issued}  # such as the ID of the payment's charge
        if not replaces(passed if is_amount and ids else ids) or any(
            aliases.intersection(call[_hash(path)]) for path, _ in ids
        ):
            return Overlap.PRESUMED
        return Overlap.POSSIBLE if is_amount or given.intersection(map(_hash, self._own)) else Overlap.NONE

    def _list_passed(self) -> list[tuple[str, str]]:
        return [
            item for position, value in self._passed.items() for item in _iter_values(value, str(position))
        ]

    def _choose_ids(self, passed: list[tuple[str, str]]) -> tuple[list[tuple[str, str]], bool]:
        """Return the passed values that a call for another effect must replace, and whether they are named as IDs."""
        fields = list(_iter_values(self._result, ""))
        named = {text for path, text in fields if ID_FIELD.search(path.rpartition(".")[2])}
        if ids := [item for item in passed if (".id", item[1]) in fields]:
            return ids, True
        if issued := [item for item in passed if item[1] in self._issued]:
            if named.isdisjoint(text for _, text in issued):
                return issued + [item for item in passed if item[1] in named], False
            return [
                item for item in issued if item[1] in named or not item[1].isalpha()
            ], True  # not a status
        own = [item for item in passed if any(text.lower() in item[1].lower() for text in self._own)]
        texts = [item for item in own if not _NUMBER.fullmatch(item[1])]
        if any(path == "0" for path, _ in texts):  # an amount never comes before the name of what it refunds
            return texts, False
        return (passed if own else []), False

    def _identify(self, request: dict[str, JsonValue], result: JsonValue) -> str | None:
        identify: Callable[[Any, Any], object] | None = self._declared.options.get("effect_id")
        with suppress(Exception):  # the step has reported an error of the author's function
            name = identify and identify(
                self._declared.decode_arguments(request), self._declared.decode_result(result)
            )
            return None if name is None else str(name)
        return None

    def _substitute(self, call: CompensationCall) -> tuple[dict[str, JsonValue], JsonValue]:
        """Return the step's request and result with the call's values in place of those that the undo passes."""
        step: JsonValue = {"request": self._request, "value": self._result}
        passed = {
            path: value for at, item in self._passed.items() for path, value in _iter_fields(item, (at,))
        }
        given = {
            path: value for at, item in enumerate(call.arguments) for path, value in _iter_fields(item, (at,))
        }
        changed: Any = step
        for path, own in passed.items():
            other = given.get(path)
            if other in (None, "", own) or isinstance(other, list):  # two lists can share an item
                continue
            for place in (place for place, value in _iter_fields(step, ()) if value == own):
                trial: Any = _replace_field(step, place, other)  # an equal value need not be the source
                derived = StepUndo(self._declaration, trial["request"], trial, self._registered)._passed  # noqa: SLF001  (the same class)
                if (path, other) in _iter_fields(derived.get(cast("int", path[0])), path[:1]):
                    changed = _replace_field(changed, place, other)
        return changed["request"], changed["value"]

    def _derive_arguments(self) -> list[JsonValue]:
        declaration = self._declaration
        converter = get_payload_converter()
        if isinstance(declaration, RemoteDeclaration):
            arguments = declaration.derive_undo_arguments(self._request, self._result)
            self._passed = dict(enumerate(arguments))
            return arguments
        declared = declaration.declared
        adapter = get_adapter(self._registered or declaration.tool)
        assert adapter is not None  # noqa: S101  (`undoable` built the tool)
        bound = adapter._undo  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (it may be a worker's own)
        undo = bound if callable(bound) else None
        with suppress(NameError):  # with `undo_args`, its annotations need not be resolvable
            self._parameters = list(AdaptedSignature(undo, declared.name).parameters.values()) if undo else []
        values = (
            adapter.derive_undo_arguments(self._request, self._result)
            if undo or declared.undo_args
            else declared.signature.to_positional(self._request)
        )
        arguments = [encode_value(value, converter) for value in values]
        for position, (value, encoded) in enumerate(zip(values, arguments, strict=True)):
            if isinstance(encoded, dict):
                self._defaulted_fields[position] = {
                    name
                    for name in _list_defaulted_fields(value)
                    # If a default equals one of the step's own values, the step may have supplied it.
                    if self._own.isdisjoint(_list_texts(encoded.get(name)))
                }
            if position not in adapter.defaulted_positions:
                self._passed[position] = self._drop_defaulted(position, encoded)
        return arguments

    def _drop_defaulted(self, position: int, argument: JsonValue) -> JsonValue:
        dropped = self._defaulted_fields.get(position, ())
        if not isinstance(argument, dict):
            return argument
        return {name: value for name, value in argument.items() if name not in dropped}

    def _add_defaults(self, arguments: list[JsonValue], count: int) -> list[JsonValue]:
        """Extend the arguments to `count` with the compensation's defaults, if it has all of them."""
        omitted = self._parameters[len(arguments) : count]
        if not any(item.is_variadic or item.default is inspect.Parameter.empty for item in omitted):
            with suppress(Exception):  # a default such as a sentinel cannot be encoded
                return [
                    *arguments,
                    *(encode_value(item.default, get_payload_converter()) for item in omitted),
                ]
        return arguments


def _list_resource_fields(tool: AnyTool) -> set[str]:
    return {field for template in tool.acts_on for _, field, _, _ in Formatter().parse(template) if field}


def _shares_resource(declaration: Declaration, call: CompensationCall, request: JsonValue) -> bool | None:
    """Return whether a call names one of the step's resources, or None unless its arguments fill all of `acts_on`."""
    tool = declaration.tool
    fields = _list_resource_fields(tool)
    if not fields or not fields <= (arguments := name_arguments(call, declaration)).keys():
        return None
    called = fill_resource_templates(tool, arguments)
    own = fill_resource_templates(tool, request)
    return not len(called) == len(own) == len(tool.acts_on) or any(
        first[: len(second)] == second[: len(first)]  # one path may be the parent of the other
        for _, first in called
        for _, second in own
    )


def name_arguments(call: CompensationCall, declaration: Declaration) -> dict[str, JsonValue]:
    """Return the call's arguments by parameter name, or none if the compensation's parameters are not declared."""
    undo = None if isinstance(declaration, RemoteDeclaration) else declaration.declared.undo
    if undo is None or isinstance(undo, str):
        return {}
    parameters = AdaptedSignature(undo, call.name).parameters.values()
    return {
        item.field: value
        for item, value in zip(parameters, call.arguments, strict=False)
        if not item.is_variadic
    }


def _list_defaulted_fields(value: object) -> list[str]:
    if isinstance(value, BaseModel):
        return [name for name in type(value).model_fields if name not in value.model_fields_set]
    fields = dataclasses.fields(value) if dataclasses.is_dataclass(value) else ()
    return [field.name for field in fields if getattr(value, field.name) == field.default]


def _iter_values(value: JsonValue, path: str) -> Iterator[tuple[str, str]]:
    """Yield the texts and numbers in a value, as text, with their paths. The items of a list share one path."""
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _iter_values(item, f"{path}.{name}")
    elif isinstance(value, list):
        for item in value:
            yield from _iter_values(item, path)
    elif value not in (None, "") and not isinstance(value, bool):
        yield path, str(value)


def _iter_fields(value: JsonValue, path: _Path) -> Iterator[tuple[_Path, JsonValue]]:
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _iter_fields(item, (*path, name))
    else:
        yield path, value


def _replace_field(value: Any, path: _Path, new: JsonValue) -> Any:
    return value | {path[0]: _replace_field(value[path[0]], path[1:], new)} if path else new


def _list_texts(value: JsonValue) -> set[str]:
    return {text for _, text in _iter_values(value, "")}


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:16]
