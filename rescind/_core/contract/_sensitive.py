"""Marks fields as sensitive, and masks their values in text and data meant for display."""

import dataclasses
import functools
import inspect
import json
import re
import typing
from annotationlib import Format, get_annotations
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from typing import Annotated, Any, TypeAlias, TypeVar, cast
from urllib.parse import quote, quote_plus

from pydantic import BaseModel, JsonValue, RootModel
from pydantic.fields import FieldInfo

T = TypeVar("T")

MASK = "•••"

_MIN_MASKED_CHARS = 3
"""A shorter value is not searched for in text, where it would mostly match something else."""

_MIN_SUBSTRING_CHARS = 6
"""A shorter value is masked in text only as a whole word."""

_QUOTED_INPUT = re.compile(r"(input_value=).*(?=, input_type=)")
"""Pydantic abbreviates the input in its errors, so that a search for the whole value would miss it."""

_SCALARS = frozenset({str, int, float, bool, type(None)})

_OUTER_NAME = "\0"
"""Stands for the field that holds a value whose own members have no names, such as a named tuple."""


class SensitiveMark:
    """The annotation that `Sensitive` adds."""


class DeclaredAs:
    """Annotates a field that holds JSON with the declared type, whose sensitive fields it then shares."""

    def __init__(self, hint: Any) -> None:
        self.hint = hint


Sensitive: TypeAlias = Annotated[T, SensitiveMark]
"""Marks a field, as in `iban: Sensitive[str]`, to be masked in summaries, logs, alerts and model prompts.

The value is validated, stored and passed to the tool as usual. The mark works in requests, results and before-images,
in the models, dataclasses and typed dictionaries inside them, and on the parameters and return type of an `undoable`
activity. An argument's own type counts too, whatever its annotation, but a result has only its declared type. Fields
are matched by name within one tool.

In messages, including those in Temporal's spans, a value of three or more characters is found if it is quoted verbatim,
escaped or URL-encoded. An error that quotes it reaches the workflow with its type, but without its cause and details. A
workflow's own exception is masked if it causes the undo, unless its `__str__` ignores `args`. An exception that only
fails the workflow task is not masked.
"""

activity_secrets: ContextVar[set[str] | None] = ContextVar("rescind_activity_secrets", default=None)
"""The sensitive values that the current activity has seen. Its tasks and threads share the set."""


def find_sensitive_names(*types: Any) -> tuple[str, ...]:
    """Return the names and aliases of the sensitive fields in these types, at any depth.

    `_resources.py` hashes these fields in a resource's stored name. So if an edit finds another field for an unchanged
    type, a new step no longer matches the locks and conflicts of an earlier one whose `acts_on` uses that field.
    """
    return _collect_names(types)


def find_names_in_values(parameters: Sequence[str], values: Sequence[object]) -> set[str]:
    """Return the names that the values' own types mark at any depth, whatever their annotations say.

    The last parameter takes any further values.
    """
    pending = list[tuple[tuple[str, ...], object]]()  # each value, after the names of the field that holds it
    for position, item in enumerate(values):
        names: tuple[str, ...] = (parameters[min(position, len(parameters) - 1)],) if parameters else ()
        pending.append((names, item))
    found = set[str]()
    seen = dict[tuple[int, tuple[str, ...]], object]()
    while pending:
        names, value = pending.pop()
        kind: Any = type(value)
        if kind in _SCALARS or (id(value), names) in seen:
            continue
        seen[id(value), names] = value  # keeps its ID from being reused
        for name in _collect_names((kind,), (_OUTER_NAME,)):
            found.update(names if name == _OUTER_NAME else (name,))
        pending += _list_members(value, names)
    return found


def _list_members(value: object, outer_names: tuple[str, ...]) -> list[tuple[tuple[str, ...], object]]:
    """Return each member with the JSON names of the field that holds it. Scalars may be left out."""
    match value:  # Temporal's sandbox replaces `isinstance` with a much slower Python function
        case RootModel():
            return [(outer_names, cast("RootModel[object]", value).root)]
        case BaseModel():
            fields = type(value).model_fields
            members = {**vars(value), **(value.model_extra or {})}
            return [(_list_aliases(name, fields.get(name)), member) for name, member in members.items()]
        case _ if hasattr(type(value), "__dataclass_fields__"):
            return [
                ((field.name,), member)
                for field in dataclasses.fields(cast("Any", value))
                if type(member := getattr(value, field.name, None)) not in _SCALARS
            ]
        case Mapping():
            return [((str(key),), member) for key, member in cast("Mapping[object, object]", value).items()]
        case list() | tuple() | set() | frozenset() | deque():
            return [(outer_names, member) for member in cast("Iterable[object]", value)]
        case _:
            return []


def _list_aliases(name: str, field: FieldInfo | None) -> tuple[str, ...]:
    aliases = (field.alias, field.serialization_alias, field.validation_alias) if field else ()
    return name, *(alias for alias in aliases if alias is not None and isinstance(alias, str))


class _UnresolvedModel(Exception):
    """Carries the names that were found in types that still refer to an undefined class, past the cache."""


def _collect_names(types: tuple[Any, ...], outer_names: tuple[str, ...] = ()) -> tuple[str, ...]:
    try:
        return _collect_resolved_names(types, outer_names)
    except _UnresolvedModel as unresolved:
        return unresolved.args


@functools.lru_cache(maxsize=1024)
def _collect_resolved_names(types: tuple[Any, ...], outer_names: tuple[str, ...]) -> tuple[str, ...]:
    seen: set[object] = set()
    names = tuple(sorted({name for hint in types for name in _iter_names(hint, outer_names, seen)}))
    if _UnresolvedModel in seen:
        raise _UnresolvedModel(*names)
    return names


def _iter_names(hint: Any, field_names: tuple[str, ...], seen: set[object]) -> Iterator[str]:
    """Yield the names that a type marks. `field_names` are those of the field that has this type."""
    if hint is SensitiveMark:
        yield from field_names
        return
    for argument in typing.get_args(hint):
        yield from _iter_names(argument, field_names, seen)
    origin: Any = typing.get_origin(hint) or hint
    if inspect.isclass(origin):
        if issubclass(origin, BaseModel) and not resolve_model(origin):
            seen.add(_UnresolvedModel)
        members = _iter_fields(origin, field_names)
    else:  # a type alias, a NewType, or `DeclaredAs`
        wrapped = [
            getattr(origin, name) for name in ("__value__", "__supertype__", "hint") if hasattr(origin, name)
        ]
        members = iter([(field_names, member) for member in wrapped])
    for names, member in members:
        visit = (id(origin), names, repr(member))
        if visit not in seen:
            seen.add(visit)
            yield from _iter_names(member, names, seen)


def _iter_fields(cls: type[Any], outer_names: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield each field's JSON names with its annotations. A field without a name in JSON takes `outer_names`."""
    if issubclass(cls, BaseModel):
        is_root = RootModel in cls.__mro__
        for name, field in cls.model_fields.items():
            names = outer_names if is_root else _list_aliases(name, field)
            yield from ((names, hint) for hint in (field.annotation, *field.metadata))
        yield from (((name,), field.return_type) for name, field in cls.model_computed_fields.items())
    elif tuple in cls.__mro__:  # a named tuple becomes a JSON array
        yield from ((outer_names, hint) for hint in read_type_hints(cls).values())
    elif dict in cls.__mro__ or dataclasses.is_dataclass(cls):
        yield from (((name,), hint) for name, hint in read_type_hints(cls).items())


def resolve_model(model: type[BaseModel]) -> bool:
    """Let a model's fields name the classes that were defined after it. Return False if one is still undefined.

    Pydantic does this only when it first validates the model on its own. Until then, such a field has no type.
    """
    is_pending = model is not BaseModel and not model.__pydantic_complete__
    return not is_pending or bool(model.model_rebuild(raise_errors=False, _types_namespace={}))


def read_type_hints(cls: type[Any]) -> dict[str, Any]:
    """Return a class's annotations or, if they cannot be evaluated, only its sensitive marks."""
    try:
        return typing.get_type_hints(cls, include_extras=True)
    except Exception:  # noqa: BLE001  (an annotation names a local class, or is valid only for type checkers)
        texts = (item for base in cls.__mro__ for item in get_annotations(base, format=Format.STRING).items())
        return {name: SensitiveMark for name, text in texts if "Sensitive" in text}


def mask_fields(data: JsonValue, names: Collection[str], secrets: Collection[str] = ()) -> JsonValue:
    """Mask the named fields at any depth, and copies of their values or of `secrets` in other strings."""
    if not names and not secrets:
        return data
    return _mask_json(data, names, {*secrets, *find_secrets(data, names)})


def _mask_json(data: JsonValue, names: Collection[str], secrets: Collection[str]) -> JsonValue:
    if isinstance(data, dict):
        return {
            name: MASK if name in names and value is not None else _mask_json(value, names, secrets)
            for name, value in data.items()
        }
    if isinstance(data, list):
        return [_mask_json(item, names, secrets) for item in data]
    return mask_text(data, secrets) if isinstance(data, str) else data


def find_secrets(data: JsonValue, names: Collection[str], *, is_sensitive: bool = False) -> Iterator[str]:
    """Yield the values of the named fields as a message may quote them: verbatim, escaped or URL-encoded."""
    if isinstance(data, dict):
        for name, value in data.items():
            yield from find_secrets(value, names, is_sensitive=is_sensitive or name in names)
    elif isinstance(data, list):
        for item in data:
            yield from find_secrets(item, names, is_sensitive=is_sensitive)
    elif is_sensitive and not isinstance(data, bool | None):
        text = str(data)
        if len(text) < _MIN_MASKED_CHARS:
            return
        raw = text.encode(errors="replace")
        yield from (text, repr(text)[1:-1], repr(raw)[2:-1], quote(raw), quote(raw, safe=""), quote_plus(raw))
        yield from (json.dumps(text, ensure_ascii=is_ascii)[1:-1] for is_ascii in (True, False))


def mask_text(text: str, secrets: Collection[str] | None = None) -> str:
    """Mask each secret in a message. The default is the values that the current activity has seen."""
    secrets = tuple(activity_secrets.get() or ()) if secrets is None else secrets
    if not secrets:
        return text
    # The longest comes first, because masking a part of a secret would leave its rest unrecognized.
    for secret in sorted((item for item in secrets if item in text), key=lambda item: (-len(item), item)):
        if len(secret) >= _MIN_SUBSTRING_CHARS:
            text = text.replace(secret, MASK)
        else:
            text = re.sub(rf"(?<![^\W_]){re.escape(secret)}(?![^\W_])", MASK, text)
    return _QUOTED_INPUT.sub(rf"\1{MASK}", text)


def track_secrets(model_type: type[BaseModel], data: JsonValue, other_names: Collection[str] = ()) -> None:
    """Mask the sensitive values of this serialized model in the current activity's messages from now on."""
    secrets = activity_secrets.get()
    if secrets is not None and (names := (*find_sensitive_names(model_type), *other_names)):
        secrets.update(find_secrets(data, names))
