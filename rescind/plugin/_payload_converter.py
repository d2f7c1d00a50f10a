"""How values travel: an application's as without Rescind, and Pydantic models as Pydantic writes them."""

from __future__ import annotations

import copyreg
import functools
import inspect
import typing
from abc import ABCMeta
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import is_dataclass, replace
from enum import Enum
from ipaddress import IPv4Network, IPv6Network
from types import UnionType
from typing import Any, cast

from pydantic import BaseModel, ValidationError
from pydantic_core import to_json
from temporalio.api.common.v1 import Payload
from temporalio.contrib.pydantic import PydanticJSONPlainPayloadConverter
from temporalio.converter import (
    AdvancedJSONEncoder,
    CompositePayloadConverter,
    DataConverter,
    DefaultPayloadConverter,
    EncodingPayloadConverter,
    JSONPlainPayloadConverter,
    JSONTypeConverter,
    PayloadConverter,
    SerializationContext,
    WithSerializationContext,
)
from temporalio.plugin import SimplePlugin

from rescind.evidence._exception_utils import causes
from rescind.protocol._messages import FinalTable

_PROBE = FinalTable(["a"])
"""A model of Rescind's that Temporal's own converter does not read."""


def reads_models(converter: PayloadConverter) -> bool:
    """Whether a payload converter writes Pydantic models as plain JSON, and reads them again."""
    with suppress(Exception):
        payloads = converter.to_payloads([_PROBE])
        models: list[Any] = converter.from_payloads(payloads, [FinalTable])
        return models == [_PROBE] and converter.from_payloads(payloads) == [_PROBE.root]
    return False


def beside_sagas(converter: DataConverter | None) -> DataConverter:
    """The same data converter, if it reads Pydantic models, or one that reads them, too."""
    converter = converter or DataConverter.default
    kind = converter.payload_converter_class
    if kind is DefaultPayloadConverter:
        return replace(converter, payload_converter_class=MixedPayloadConverter)
    return converter if reads_models(kind()) else replace(converter, payload_converter_class=_with_ours(kind))


def is_brought_later(converter: DataConverter | None, plugins: Sequence[object]) -> bool:
    """Whether plugins that come later bring a payload converter of their own, which may refuse any but Temporal's."""
    given = converter = converter or DataConverter.default
    for each in plugins:
        if isinstance(each, SimplePlugin) and (theirs := each.data_converter):
            converter = theirs if isinstance(theirs, DataConverter) else theirs(converter)
    return converter.payload_converter_class is not given.payload_converter_class


class MixedPayloadConverter(CompositePayloadConverter):
    """Temporal's payload converter for whatever it can write and read, and Pydantic's for all else.

    So a workflow that has nothing to do with a saga reads what it reads without Rescind, a float for an `int` too;
    models, and types that Temporal's converter does not know, such as dates in dataclasses, travel as Pydantic
    writes them.
    """

    def __init__(self) -> None:
        json = _Json()
        super().__init__(
            *(
                json if isinstance(each, JSONPlainPayloadConverter) else each
                for each in DefaultPayloadConverter.default_encoding_payload_converters
            )
        )


class _Json(EncodingPayloadConverter):
    def __init__(self) -> None:
        self._pydantics = PydanticJSONPlainPayloadConverter()
        self._temporals = JSONPlainPayloadConverter(
            encoder=_WithoutModels, custom_type_converters=[_Pydantics(self._pydantics)]
        )

    @property
    def encoding(self) -> str:
        return self._temporals.encoding

    def to_payload(self, value: Any) -> Payload | None:
        if isinstance(value, BaseModel):
            return self._pydantics.to_payload(value)
        try:
            return self._temporals.to_payload(value)
        except Exception:
            with suppress(Exception):
                return self._pydantics.to_payload(value)
            raise

    def from_payload(self, payload: Payload, type_hint: type | None = None) -> Any:
        if _is_model(type_hint):
            return self._pydantics.from_payload(payload, type_hint)
        try:
            return self._temporals.from_payload(payload, type_hint)
        except Exception as error:
            try:
                return self._pydantics.from_payload(payload, type_hint)
            except ValidationError:
                if _is_of_a_model(error):
                    raise  # as for a model by itself: workflows may declare that it is their end
            except Exception:  # noqa: BLE001, S110  (a type that Pydantic does not know: Temporal's words say more)
                pass
            raise


class _WithoutModels(AdvancedJSONEncoder):
    """Leaves to Pydantic what Temporal's encoder would take apart."""

    def default(self, o: Any) -> Any:
        if isinstance(
            o, BaseModel | IPv4Network | IPv6Network
        ):  # a network would become the list of its addresses
            raise TypeError(f"{type(o).__name__} is written by Pydantic")
        return super().default(o)


class _Pydantics(JSONTypeConverter):
    """Reads by Pydantic, within other values, what Temporal's converter would leave a plain list or dict."""

    def __init__(self, pydantics: PydanticJSONPlainPayloadConverter) -> None:
        self._pydantics = pydantics

    def to_typed_value(self, hint: type, value: Any) -> Any:
        if not (_is_left_plain(hint) or _is_union_of_models(hint)):
            return JSONTypeConverter.Unhandled
        try:
            return self._pydantics.from_payload(Payload(data=to_json(value)), hint)
        except Exception:
            if _is_model(hint):
                raise
            return JSONTypeConverter.Unhandled


def _is_model(hint: object) -> bool:
    return inspect.isclass(hint) and issubclass(hint, BaseModel)


def _is_union_of_models(hint: object) -> bool:
    return typing.get_origin(hint) in (typing.Union, UnionType) and any(map(_is_model, typing.get_args(hint)))


def _is_left_plain(hint: object) -> bool:
    """Whether Temporal's converter reads a list or a dict for it that is none of its values, as for a named tuple."""
    kind = typing.get_origin(hint) or hint
    if not inspect.isclass(kind) or typing.is_typeddict(kind) or is_dataclass(kind):
        return False
    if kind in (str, bytes, tuple, set, frozenset, deque) or not issubclass(kind, Iterable):
        return False
    return not issubclass(kind, Enum) and not issubclass(dict if issubclass(kind, Mapping) else list, kind)


def _is_of_a_model(error: BaseException | None) -> bool:
    return any(isinstance(each, ValidationError) for each in causes(error))


class _Picklable(ABCMeta):
    """The class of classes that are made for a foreign converter; activities may run in processes of their own."""

    theirs: type[PayloadConverter]


class _WithOurs(PayloadConverter, WithSerializationContext, metaclass=_Picklable):
    """A foreign payload converter for all values but Rescind's own models."""

    def __init__(self, theirs: PayloadConverter | None = None) -> None:
        self._theirs = theirs or type(self).theirs()
        self._ours = MixedPayloadConverter()

    def to_payloads(self, values: Sequence[object]) -> list[Payload]:
        if not any(_is_ours(type(each)) for each in values):
            return self._theirs.to_payloads(values)
        return [
            (self._ours if _is_ours(type(each)) else self._theirs).to_payloads([each])[0] for each in values
        ]

    def from_payloads(self, payloads: Sequence[Payload], type_hints: list[type] | None = None) -> list[Any]:
        if type_hints is None or not any(map(_is_ours, type_hints)):
            return self._theirs.from_payloads(payloads, type_hints)
        return [
            (self._ours if _is_ours(hint) else self._theirs).from_payloads([payload], [hint])[0]
            for payload, hint in zip(payloads, type_hints, strict=False)
        ]

    def with_context(self, context: SerializationContext) -> _WithOurs:
        if not isinstance(self._theirs, WithSerializationContext):
            return self
        theirs = self._theirs.with_context(context)
        return self if theirs is self._theirs else type(self)(theirs)


@functools.cache
def _with_ours(kind: type[PayloadConverter]) -> type[PayloadConverter]:
    made: Any = _Picklable(f"{kind.__name__}WithRescinds", (_WithOurs,), {"theirs": kind})
    return cast("type[PayloadConverter]", made)


def _remade(made: _Picklable) -> tuple[Any, ...]:
    return _with_ours, (made.theirs,)


copyreg.pickle(_Picklable, _remade)


def _is_ours(hint: object) -> bool:
    """Whether it is one of Rescind's models, or made from one, as a tool's request is."""
    return _is_model(hint) and any(
        each.__module__.startswith("rescind.") for each in cast("type", hint).__mro__
    )
