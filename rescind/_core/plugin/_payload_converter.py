"""Payload converters that add Pydantic support and leave other values to the application's converter.

`with_pydantic_support` chooses by the converter that the application has:

- Temporal's default converter is replaced by `MixedPayloadConverter`.
- A converter that already supports Pydantic is kept.
- Any other converter is wrapped in `_RescindModelConverter`, which takes over only Rescind's own models.

What these converters write is stored in histories. They also serve the workflows that have no saga, so an edit must not
change how a value of the application is encoded or decoded.
"""

import copyreg
import functools
import inspect
import typing
import warnings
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

from rescind._core.protocol._checkpoint import BeginUnwindInput
from rescind._core.protocol._payloads import BeginUnwindResult, FinalStepTable, ForwardInput, UndoInput
from rescind.evidence._exception_utils import iter_causes

_PROBE = FinalStepTable(["a"])
"""A model that Temporal's default converter cannot decode."""

_MODEL_ENCODER = PydanticJSONPlainPayloadConverter()
"""Shared only for encoding. Decoding would keep the classes of finished workflows in its cache."""

_COMPACT_MODELS: dict[type, tuple[str, ...]] = {
    ForwardInput: ("asked",),
    UndoInput: ("whole",),
    BeginUnwindInput: (),
    BeginUnwindResult: (),
}
"""The models that are written without their default values, each with the fields that are written regardless.

Stored payloads omit these defaults, so a default of one of these models can never change. The listed fields are always
written, because `resume/_closed_run.py` recognizes a step or an undo by their presence. A step's result must not be
added here, because `temporal_reads/_call_decoder.py` recognizes a quick step by the fields in its JSON.
"""


def supports_pydantic(converter: PayloadConverter) -> bool:
    """Return whether the converter round-trips Pydantic models as plain JSON, without a warning."""
    with suppress(Exception), warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        payloads = converter.to_payloads([_PROBE])
        models: list[Any] = converter.from_payloads(payloads, [FinalStepTable])
        if models != [_PROBE]:
            return False
        is_plain_json = converter.from_payloads(payloads) == [_PROBE.root]
        return is_plain_json and not warned
    return False


def with_pydantic_support(converter: DataConverter | None) -> DataConverter:
    """Return the data converter, extended for Pydantic models if it does not support them."""
    converter = converter or DataConverter.default
    base = converter.payload_converter_class
    if base is DefaultPayloadConverter:
        return replace(converter, payload_converter_class=MixedPayloadConverter)
    if supports_pydantic(base()):
        return converter
    return replace(converter, payload_converter_class=_wrap_converter_class(base))


def any_plugin_sets_converter(converter: DataConverter | None, plugins: Sequence[object]) -> bool:
    """Return whether one of the plugins sets a payload converter. Such a plugin may accept only the default one."""
    converter = converter or DataConverter.default
    return apply_plugins(converter, plugins).payload_converter_class is not converter.payload_converter_class


def apply_plugins(converter: DataConverter, plugins: Sequence[object]) -> DataConverter:
    """Return the data converter that the client will have after these plugins."""
    for plugin in plugins:
        override = plugin.data_converter if isinstance(plugin, SimplePlugin) else None
        if override:  # a converter, or a function that derives one
            converter = override if isinstance(override, DataConverter) else override(converter)
    return converter


class MixedPayloadConverter(CompositePayloadConverter):
    """Uses Temporal's converter for every value it supports, and Pydantic's for the rest.

    Workflows without a saga therefore decode values as they do without Rescind, even a float for an `int`. Pydantic
    handles models and types that Temporal does not support, such as dates in dataclasses.
    """

    def __init__(self) -> None:
        json = _MixedJsonConverter()
        defaults = DefaultPayloadConverter.default_encoding_payload_converters
        converters = (json if isinstance(item, JSONPlainPayloadConverter) else item for item in defaults)
        super().__init__(*converters)


class _MixedJsonConverter(EncodingPayloadConverter):
    """Converts JSON with Pydantic for a model, and otherwise with Temporal's converter and Pydantic as a fallback.

    Its parts are built lazily: with a codec, the SDK creates two converters per activation that it rarely uses.
    """

    @functools.cached_property
    def _pydantic(self) -> PydanticJSONPlainPayloadConverter:
        return PydanticJSONPlainPayloadConverter()

    @functools.cached_property
    def _temporal(self) -> JSONPlainPayloadConverter:
        return JSONPlainPayloadConverter(
            encoder=_ModelRejectingEncoder, custom_type_converters=[_PydanticTypeConverter(self._pydantic)]
        )

    @property
    def encoding(self) -> str:
        return "json/plain"

    def to_payload(self, value: Any) -> Payload | None:
        always_written = _COMPACT_MODELS.get(value.__class__)  # a subclass is written in full
        if always_written is not None:
            fields = value.model_dump(exclude_defaults=True)
            for name in always_written:
                fields[name] = getattr(value, name)
            return Payload(metadata={"encoding": self.encoding.encode()}, data=to_json(fields))
        if isinstance(value, BaseModel):
            return _MODEL_ENCODER.to_payload(value)
        try:
            return self._temporal.to_payload(value)
        except Exception:
            with suppress(Exception):
                return self._pydantic.to_payload(value)
            raise  # Temporal's error, as without the plugin

    def from_payload(self, payload: Payload, type_hint: type | None = None) -> Any:
        if _is_model(type_hint):  # its own validator saves each workflow from building a `TypeAdapter`
            return cast("type[BaseModel]", type_hint).__pydantic_validator__.validate_json(payload.data)
        try:
            return self._temporal.from_payload(payload, type_hint)
        except Exception as error:
            try:
                return self._pydantic.from_payload(payload, type_hint)
            except ValidationError:
                # A nested model is invalid. Raise Pydantic's error as for a top-level model, because workflows may list
                # it in `failure_exception_types`.
                if _has_validation_cause(error):
                    raise
            except Exception:  # noqa: BLE001, S110  (a type unknown to Pydantic: Temporal's error is more useful)
                pass
            raise  # Temporal's error, as without the plugin


class _ModelRejectingEncoder(AdvancedJSONEncoder):
    """Rejects values that Temporal's encoder would iterate over, so that Pydantic encodes them."""

    def default(self, o: Any) -> Any:
        if isinstance(o, BaseModel | IPv4Network | IPv6Network):  # a network would become all its addresses
            raise TypeError(f"{type(o).__name__} must be serialized by Pydantic")
        return super().default(o)


class _PydanticTypeConverter(JSONTypeConverter):
    """Uses Pydantic for nested values that Temporal's converter would leave as a plain list or dict."""

    def __init__(self, converter: PydanticJSONPlainPayloadConverter) -> None:
        self._pydantic = converter

    def to_typed_value(self, hint: type, value: Any) -> Any:
        # The SDK asks about every field of every value, and these are the usual ones.
        checked: object = hint  # narrowing `hint` itself would make its type unknown to Pyright
        if checked in (str, int, float, bool) or is_dataclass(checked):
            return JSONTypeConverter.Unhandled
        if not (_is_decoded_as_plain_container(hint) or _is_union_with_model(hint)):
            return JSONTypeConverter.Unhandled
        try:
            return self._pydantic.from_payload(Payload(data=to_json(value)), hint)
        except Exception:
            if _is_model(hint):  # an invalid model must fail with Pydantic's error
                raise
            return JSONTypeConverter.Unhandled


def _is_model(hint: object) -> bool:
    return inspect.isclass(hint) and issubclass(hint, BaseModel)


def _is_union_with_model(hint: object) -> bool:
    return typing.get_origin(hint) in (typing.Union, UnionType) and any(map(_is_model, typing.get_args(hint)))


def _is_decoded_as_plain_container(hint: object) -> bool:
    """Return whether Temporal decodes this type to a list or dict that is no instance of it, as for a named tuple.

    The result is also True for a Pydantic model, because a model is iterable.
    """
    kind = typing.get_origin(hint) or hint
    if not inspect.isclass(kind):
        return False
    # Temporal decodes these types correctly.
    if typing.is_typeddict(kind) or is_dataclass(kind) or kind in (str, bytes, tuple, set, frozenset, deque):
        return False
    if not issubclass(kind, Iterable) or issubclass(kind, Enum):
        return False
    decoded_as = dict if issubclass(kind, Mapping) else list
    return not issubclass(decoded_as, kind)


def _has_validation_cause(error: BaseException | None) -> bool:
    return any(isinstance(cause, ValidationError) for cause in iter_causes(error))


class _PicklableConverterMeta(ABCMeta):
    """Makes the generated converter classes picklable, for activities that run in a process pool.

    Pickle cannot import such a class by its name, so `_reduce_for_pickle` has it call `_wrap_converter_class` instead.
    """

    delegate_class: type[PayloadConverter]


class _RescindModelConverter(PayloadConverter, WithSerializationContext, metaclass=_PicklableConverterMeta):
    """Converts Rescind's models itself and delegates all other values to the application's converter."""

    def __init__(self, delegate: PayloadConverter | None = None) -> None:
        self._delegate = delegate or type(self).delegate_class()
        self._mixed = MixedPayloadConverter()

    def to_payloads(self, values: Sequence[object]) -> list[Payload]:
        if not any(_is_rescind_model(type(value)) for value in values):
            return self._delegate.to_payloads(values)
        return [self._choose_converter(type(value)).to_payloads([value])[0] for value in values]

    def from_payloads(self, payloads: Sequence[Payload], type_hints: list[type] | None = None) -> list[Any]:
        if type_hints is None or not any(map(_is_rescind_model, type_hints)):
            return self._delegate.from_payloads(payloads, type_hints)
        return [
            self._choose_converter(hint).from_payloads([payload], [hint])[0]
            for payload, hint in zip(payloads, type_hints, strict=False)
        ]

    def with_context(self, context: SerializationContext) -> _RescindModelConverter:
        if not isinstance(self._delegate, WithSerializationContext):
            return self
        delegate = self._delegate.with_context(context)
        return self if delegate is self._delegate else type(self)(delegate)

    def _choose_converter(self, hint: object) -> PayloadConverter:
        return self._mixed if _is_rescind_model(hint) else self._delegate


@functools.cache
def _wrap_converter_class(base: type[PayloadConverter]) -> type[PayloadConverter]:
    """Return a subclass of `_RescindModelConverter` that delegates to `base`.

    A class is generated because `DataConverter` takes a converter's class, and instantiates it without arguments.
    """
    wrapper: Any = _PicklableConverterMeta(
        f"{base.__name__}WithRescind", (_RescindModelConverter,), {"delegate_class": base}
    )
    return cast("type[PayloadConverter]", wrapper)


def _reduce_for_pickle(wrapper: _PicklableConverterMeta) -> tuple[Any, ...]:
    return _wrap_converter_class, (wrapper.delegate_class,)


copyreg.pickle(_PicklableConverterMeta, _reduce_for_pickle)


def _is_rescind_model(hint: object) -> bool:
    """Return whether the type is or extends one of Rescind's models, as a tool's request does."""
    return _is_model(hint) and any(
        base.__module__.startswith("rescind.") for base in cast("type", hint).__mro__
    )
