"""Stores whatever a wrapped tool returns, even if no payload converter can restore it.

Such a value is stored as a snapshot: its JSON data, its text, and what `undo_args` and `effect_id` made of it. These
run while the value exists, so they can use its properties and methods, and the ledger gets no attribute that the undo
does not need. The fields of a JSON object stay at the top level, as in a result that was stored without a snapshot.
"""

import inspect
import json
import re
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from contextlib import suppress
from typing import Any, cast

from pydantic import BaseModel, JsonValue, TypeAdapter
from pydantic_core import from_json, to_json

from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._encoding import SNAPSHOT_KEY
from rescind._core.adapters._functions import is_async
from rescind._core.contract._errors import ToolRefused
from rescind._core.contract._models import Absent, Applied, Unknown
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES

Callback = Callable[[Any, Any], Any]

_MAX_STORED_BYTES = MAX_PAYLOAD_BYTES - 200_000
"""Leaves room for a snapshot's text."""

_MAX_TEXT_CHARS = 30_000
_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+(?=>)")
_FILE_TYPES = {
    "pydantic_ai": ("BinaryContent", "FileUrl", "UploadedFile"),
    # The converter of these classes omits their type.
    "agents": ("ToolOutputFileContent", "ToolOutputImage", "ToolOutputText"),
}


class Snapshot(BaseModel):
    """A stored return value. The field names are stored in the ledger.

    Attributes:
        data: The value as JSON, with unknown objects as text.
        text: What `str` made of it.
        is_json: Whether `json.dumps` accepted it.
        is_shortened: Whether long strings in `data` were cut to fit a payload.
        files: The positions in `list_parts(data)` of the frameworks' file objects, as opposed to data like theirs.
        outputs: The encoded outputs of `undo_args` and `effect_id`, unless they raised.
    """

    data: JsonValue = None
    text: str = ""
    is_json: bool = False
    is_shortened: bool = False
    files: list[int] = []
    outputs: dict[str, list[dict[str, JsonValue]]] = {}

    @classmethod
    def read(cls, stored: Any) -> Snapshot | None:
        """Parse a stored value, or return None if it is not a snapshot."""
        if not _is_snapshot(stored):
            return None
        fields = {name: item for name, item in stored.items() if name != SNAPSHOT_KEY}
        return cls.model_validate({"data": fields} | stored[SNAPSHOT_KEY])


class _StoredValue(dict[str, Any]):
    """A snapshot in its stored form. `failed_if` needs the `original`."""

    def __init__(self, snapshot: Snapshot, original: object) -> None:
        own: dict[str, Any] = snapshot.model_dump(exclude_defaults=True) | {"data": snapshot.data}
        super().__init__()
        if isinstance(snapshot.data, dict) and SNAPSHOT_KEY not in snapshot.data:
            self.update(own.pop("data"))
        self[SNAPSHOT_KEY] = own
        self.original = original


class _StoredObject(dict[str, Any]):
    """Stands in for an object whose class could not be stored."""

    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(
                f"only the data of the tool's result was stored, and it has no {name!r}; make undo_args return what "
                "the undo needs, such as an ID"
            )
        return self[name]


class ResultStore:
    """Converts a tool's return values for storage, and lets its callbacks work on the stored form."""

    tool: AnyTool
    """Set once the tool is declared."""

    def __init__(self, undo: Callable[..., Any] | None) -> None:
        self._undo_types = (
            [item.annotation for item in inspect.signature(undo).parameters.values()] if undo else []
        )
        self._callbacks: dict[str, Callback] = {}

    @property
    def _declared(self) -> Any:
        return cast("Any", get_adapter(self.tool)).declared

    def store(self, args: Sequence[Any], value: Any) -> Any:
        """Return the value or its snapshot. This must not raise, because the call has taken effect."""
        signature = self._declared.signature
        arguments = self._declared.decode_arguments({})
        vars(arguments).update(zip(signature.parameters, args, strict=False))
        data: JsonValue = None
        files: list[int] = []
        if _is_stream(value):  # encoding would consume it
            return _StoredValue(self._take_snapshot(arguments, value, _to_text(value), files), value)
        with suppress(Exception):
            value = _exhaust(value)
            files = [number for number, part in enumerate(list_parts(value)) if _is_file(part)]
            encoded: JsonValue = signature.encode_result(value).value
            if not files and len(to_json(encoded)) <= _MAX_STORED_BYTES:
                if self._is_restorable(arguments, value, encoded):
                    return value
                if isinstance(encoded, dict) and signature.to_readable_result(encoded) is encoded:
                    data = encoded
        return _StoredValue(self._take_snapshot(arguments, value, data, files), value)

    def _take_snapshot(self, arguments: Any, value: object, data: JsonValue, files: list[int]) -> Snapshot:
        """`data` is the payload converter's JSON, if that is usable."""
        outputs: dict[str, Any] = {}
        for name, callback in self._callbacks.items():
            with suppress(Exception):  # it runs again on the stored data, and the step reports that error
                if name == "undo_args":
                    items = self._declared.call_undo_args(callback, arguments, value)
                else:
                    items = [callback(arguments, value)]
                outputs[name] = [_encode_output(item, arguments) for item in items]
        snapshot = Snapshot(text=_to_text(value), files=files, outputs=outputs)
        snapshot.data = _to_data(value, _to_text) if data is None else data
        with suppress(Exception):
            snapshot.is_json = bool(json.dumps(value))
        if len(to_json(snapshot.data)) > _MAX_STORED_BYTES:
            data = _shorten(snapshot.data)
            snapshot.is_shortened = True
            snapshot.data = data if len(to_json(data)) <= _MAX_STORED_BYTES else snapshot.text
        return snapshot

    def store_found(self, args: Sequence[Any], found: Any) -> Any:
        """Store the result that a lookup found. Its other answers keep their meaning."""
        if isinstance(found, Applied):
            applied = cast("Any", found)
            return applied.model_copy(update={"result": self.store(args, applied.result)})
        is_empty = isinstance(found, Sized) and len(found) == 0
        return found if is_empty or isinstance(found, Absent | Unknown | None) else self.store(args, found)

    def _is_restorable(self, arguments: Any, value: Any, encoded: JsonValue) -> bool:
        """Return whether the ordinary encoding loses nothing that matters, or raise."""
        if _is_snapshot(encoded):  # a provider's data must not be able to choose the undo's arguments
            return False
        restored = self._declared.decode_result(encoded)
        to_json(restored, bytes_mode="base64", fallback=str)  # rejects lone surrogates
        is_same_type = type(restored) is type(value)
        if is_same_type and (not isinstance(value, dict | list) or restored == value):
            return True
        is_collection = isinstance(value, list | tuple | set | frozenset | deque)
        if isinstance(restored, dict) or (isinstance(restored, list) and not is_collection):
            return False
        for callback in self._callbacks.values():
            callback(arguments, restored)
        return True

    def adapt_callback(self, name: str, callback: Any) -> Any:
        """Return `undo_args`, `effect_id` or `failed_if` as a function of the stored value."""
        if not callable(callback) or is_async(callback):
            return callback  # `undoable` reports it

        def judge(stored: object) -> Any:
            value = stored.original if isinstance(stored, _StoredValue) else stored
            has_failed = callback(value)
            if has_failed and self._callbacks and _is_stream(value):  # a used-up cursor looks like a failure
                raise ValueError(
                    "undo_args or effect_id may have read the tool's cursor or file first; return its contents instead"
                )
            return has_failed

        def derive(arguments: Any, stored: Any) -> Any:
            snapshot = Snapshot.read(stored)
            if snapshot is None or name not in snapshot.outputs:
                return callback(arguments, _add_attributes(snapshot.data) if snapshot else stored)
            types = iter(self._undo_types if name == "undo_args" else ())
            items = [_decode_output(item, arguments, next(types, Any)) for item in snapshot.outputs[name]]
            return items if name == "undo_args" else items[0]

        adapted: Any = judge if name == "failed_if" else derive
        if adapted is derive:
            self._callbacks[name] = callback
        adapted.as_declared = callback
        with suppress(ValueError):  # some built-in functions have none
            adapted.__signature__ = inspect.signature(callback)  # which `undoable` checks
        if "self" in inspect.signature(adapted).parameters:
            raise ToolRefused(
                name, ["no worker has an instance for this method; pass a method of an instance"]
            )
        return adapted


def _is_stream(value: object) -> bool:
    """Return whether this is an iterator that offers more than its items, such as a cursor or a file."""
    if not issubclass(type(value), Iterator) or inspect.isgenerator(value):
        return False
    return any(not name.startswith("_") for name in dir(value))


def _exhaust(value: object) -> object:
    """An iterator can be read only once."""
    return list(cast("Iterator[object]", value)) if isinstance(value, Iterator) else value


def _is_snapshot(value: object) -> bool:
    return isinstance(value, dict) and SNAPSHOT_KEY in value


def list_parts(value: Any) -> list[Any]:
    """Return the items among which a framework looks for files and content blocks, in a value or its JSON data."""
    fields: Any = value.__dict__ if type(cast("object", value)).__name__ == "ToolReturn" else value
    is_tool_return = fields is not value or is_tool_return_data(value)
    groups: list[Any] = [fields["return_value"], fields["content"]] if is_tool_return else [value]
    return [
        part
        for group in groups
        for part in (cast("Any", group) if isinstance(group, list | tuple) else [group])
    ]


def is_tool_return_data(data: object) -> bool:
    """Return whether JSON data is a pydantic-ai `ToolReturn`."""
    fields = cast("dict[str, object]", data) if isinstance(data, dict) else {}
    return fields.get("kind") == "tool-return" and {"return_value", "content"} <= fields.keys()


def _is_file(part: object) -> bool:
    return any(
        base.__name__ in _FILE_TYPES.get(base.__module__.partition(".")[0], ()) for base in type(part).__mro__
    )


def _encode_output(item: object, arguments: Any) -> dict[str, JsonValue]:
    for name, argument in arguments.__dict__.items():
        if item is argument:  # the request restores its type
            return {"argument": name}
    if isinstance(item, bytes):
        return {"bytes": b64encode(item).decode()}
    return {"value": _to_data(item, _read_attributes)}


def _decode_output(item: Mapping[str, JsonValue], arguments: Any, hint: Any) -> Any:
    if "argument" in item:
        return arguments[str(item["argument"])]
    if "bytes" in item:
        return b64decode(str(item["bytes"]))
    with suppress(Exception):  # the undo's annotation may name a class that Pydantic cannot build
        typed = TypeAdapter[Any](hint).validate_json(to_json(item["value"]))
        if typed != item["value"]:
            return typed
    return _add_attributes(item["value"])


def _add_attributes(data: Any) -> Any:
    if isinstance(data, dict):
        return _StoredObject({name: _add_attributes(item) for name, item in cast("Any", data).items()})
    return [*map(_add_attributes, cast("Any", data))] if isinstance(data, list) else data


def _read_attributes(value: object) -> JsonValue:
    """Return the public attributes. Nested objects become text, because one may be a client with credentials."""
    fields: dict[str, JsonValue] = {}
    for name in dir(value):
        with suppress(Exception):
            if not name.startswith("_") and not inspect.isroutine(attribute := getattr(value, name)):
                fields[name] = _to_data(attribute, _to_text)
    return fields or _to_text(value)


def _to_data(value: object, convert_unknown: Callable[[object], JsonValue]) -> JsonValue:
    with suppress(Exception):
        encoded = to_json(value, bytes_mode="base64", inf_nan_mode="strings", fallback=convert_unknown)
        return cast("JsonValue", from_json(encoded))
    return _to_text(value)


def _to_text(value: object) -> str:
    """Omit memory addresses, with which a lookup would never find an equal value twice."""
    with suppress(Exception):
        return _ADDRESS.sub("", str(value)[:_MAX_TEXT_CHARS]).encode(errors="replace").decode()
    return f"<{type(value).__name__}>"


def _shorten(data: JsonValue) -> JsonValue:
    if isinstance(data, dict):
        return {name: _shorten(item) for name, item in data.items()}
    if isinstance(data, list):
        return [_shorten(item) for item in data]
    return data[:_MAX_TEXT_CHARS] if isinstance(data, str) else data
