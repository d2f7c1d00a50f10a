"""Compares a workflow's call to a compensation with the call that a step's undo would make."""

from __future__ import annotations

import dataclasses
import hashlib
import inspect
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, TypeAlias

from pydantic import BaseModel, JsonValue

from rescind._core.adapters._declaration import get_adapter
from rescind._core.adapters._remote import REMOTE_DECLARATIONS, RemoteDeclaration
from rescind._core.adapters._signature import (
    PAYLOAD_WRAPPER_KEY,
    ActivityParameter,
    AdaptedSignature,
    AnyFunction,
    encode_value,
    get_payload_converter,
)
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES, UndoableActivity
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._tool import AnyTool

Declaration: TypeAlias = UndoableActivity | RemoteDeclaration

ArgumentDigests: TypeAlias = Mapping[str, Sequence[str]]
"""The hashes of the texts and numbers in a call's arguments, by the hash of their path. The ledger stores them."""

_NUMBER = re.compile(r"[-+]?[\d.,]+(e[-+]?\d+)?")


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


def get_undo_function(tool: AnyTool) -> AnyFunction | None:
    """Return the function that compensates an `undoable` activity, unless only its name is known."""
    adapter = get_adapter(tool)
    undo = adapter._undo if adapter else None  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (it may be a worker's own)
    return undo if callable(undo) else None


class StepUndo:
    """The call that a step's undo would make, given the step's stored request and result.

    It matches no call, and rules out none, if it cannot be built: `undo_args` may need a result that the step lacks.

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
        self._declaration, self._parameters = declaration, list[ActivityParameter]()
        self._request = request if isinstance(request, dict) else {}
        self._result = result.get("value") if isinstance(result, dict) else None
        self._own = _list_texts(self._request) | _list_texts(self._result)
        self._arguments: list[JsonValue] | None = None
        self._passed: dict[int, JsonValue] = {}
        self._defaulted_fields: dict[int, set[str]] = {}
        if isinstance(request, dict):
            with suppress(Exception):  # the error of `undo_args` is reported by the undo
                self._arguments = self._derive_arguments(registered)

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
        return bool(self._list_ids()[0])

    def is_for_other_effect(self, call: ArgumentDigests) -> bool:
        """Return whether a call names another effect, so that it cannot undo any part of this step.

        The call must replace the declared `effect_id`, or else every value that the undo takes from the result alone.
        If the undo takes none, the call must have no value in common with it.

        A smaller amount looks like another ID. So a number counts as an ID only if it is declared as one, or if it
        comes from the result and the call has nothing else in common with the undo.
        """
        passed = self._list_passed()
        if any(PAYLOAD_WRAPPER_KEY in path for path, _ in passed):  # it may hide an ID and an amount
            return False
        known = {_hash(text) for text in self._own.union(text for _, text in passed)}
        shared = {path for path, _ in passed if not known.isdisjoint(call.get(_hash(path), ()))}
        replaced = {path for path, _ in passed if _hash(path) in call} - shared
        ids, is_declared = self._list_ids()
        if ids:
            is_id = is_declared or not shared or any(not _NUMBER.fullmatch(text) for _, text in ids)
            return is_id and all(path in replaced for path, _ in ids)
        names = [text.lower() for path, text in passed if path in replaced and not _NUMBER.fullmatch(text)]
        return not shared and any(
            own.lower() in name for name in names for own in self._own
        )  # not a constant

    def _list_passed(self) -> list[tuple[str, str]]:
        return [
            item for position, value in self._passed.items() for item in _iter_values(value, str(position))
        ]

    def _list_ids(self) -> tuple[list[tuple[str, str]], bool]:
        """Return the passed values that identify the effect, with their paths, and whether `effect_id` says so."""
        declaration, passed = self._declaration, self._list_passed()
        declared = declaration if isinstance(declaration, RemoteDeclaration) else declaration.declared
        identify: Callable[[Any, Any], object] | None = declared.options.get("effect_id")
        with suppress(Exception):  # the step has reported an error of the author's function
            name = identify and identify(
                declared.decode_arguments(self._request), declared.decode_result(self._result)
            )
            if name is not None and (ids := [item for item in passed if item[1] == str(name)]):
                return ids, True
        issued = self._own - _list_texts(self._request)
        return [item for item in passed if item[1] in issued], False

    def _derive_arguments(self, registered: AnyTool | None) -> list[JsonValue]:
        declaration, converter = self._declaration, get_payload_converter()
        if isinstance(declaration, RemoteDeclaration):
            arguments = declaration.derive_undo_arguments(self._request, self._result)
            self._passed = dict(enumerate(arguments))
            return arguments
        declared, adapter = declaration.declared, get_adapter(registered or declaration.tool)
        assert adapter is not None  # noqa: S101  (`undoable` built the tool)
        undo = get_undo_function(registered or declaration.tool)
        with suppress(NameError):  # with `undo_args`, its annotations need not be resolvable
            self._parameters = list(AdaptedSignature(undo, declared.name).parameters.values()) if undo else []
        values = (
            adapter.derive_undo_arguments(self._request, self._result)
            if undo or declared.undo_args
            else declared.signature.to_positional(self._request)
        )
        arguments = [encode_value(value, converter) for value in values]
        names = [item.name for item in self._parameters]
        unmatched = [names.index(name) for name in names if name not in declared.signature.parameters]
        for position, (value, encoded) in enumerate(zip(values, arguments, strict=True)):
            if isinstance(encoded, dict):
                self._defaulted_fields[position] = {
                    name
                    for name in _list_defaulted_fields(value)
                    if self._own.isdisjoint(
                        _list_texts(encoded.get(name))
                    )  # else the step may have supplied it
                }
            if declared.undo_args or position not in unmatched:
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


def _list_texts(value: JsonValue) -> set[str]:
    return {text for _, text in _iter_values(value, "")}


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:16]
