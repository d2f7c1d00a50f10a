"""Resolves the encryption settings and applies them to a data converter's payloads and failure messages.

Rescind's keys are layered over the application's payload codec, if it has one. With only the digest key, that codec
does the encrypting alone. Failure messages are not payloads, so the failure converter moves them into one.

`build_codec` and `_with_encoded_messages` must leave their own results as they are, because `validate_converter`
applies them a second time to detect that a later plugin has replaced either.
"""

import functools
import os
import pkgutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from temporalio.api.common.v1 import Payload
from temporalio.api.failure.v1 import Failure
from temporalio.client import Client
from temporalio.converter import (
    DataConverter,
    DefaultFailureConverter,
    DefaultFailureConverterWithEncodedAttributes,
    FailureConverter,
    PayloadCodec,
    PayloadConverter,
    SerializationContext,
    WithSerializationContext,
    WorkflowSerializationContext,
)

from rescind._core.encryption._keys import (
    DIGEST_KEY_ID,
    EncryptionError,
    KeyRing,
    KeysMissing,
    StrictKeyRing,
    is_encrypted,
    parse_keys,
)

_SWITCH_VALUES = {"": None, "1": True, "true": True, "0": False, "false": False}


@dataclass(frozen=True, slots=True)
class EncryptionConfig:
    """A process's encryption settings.

    Attributes:
        is_enabled: Whether new values are encrypted. Existing values are decrypted regardless.
        key_ring: Rescind's own keys, if any.
        digest_key: The HMAC key for the digests of requests.
        is_declined: Whether encryption was turned off explicitly.
    """

    is_enabled: bool = False
    key_ring: KeyRing | None = None
    digest_key: bytes | None = field(default=None, repr=False)
    is_declined: bool = False

    @classmethod
    def load(cls, keys: str | None = None, *, encrypt: bool | None = None) -> EncryptionConfig:
        """Validate the settings, which default to `RESCIND_KEYS` and `RESCIND_ENCRYPT`, or raise `EncryptionError`."""
        keys = os.environ.get("RESCIND_KEYS", "") if keys is None else keys
        parsed = parse_keys(keys)
        encrypt = _read_switch() if encrypt is None else encrypt
        if (encrypt or parsed) and DIGEST_KEY_ID not in parsed:
            raise EncryptionError(
                "Encryption needs a digest key, which is never rotated. Nothing was started. Add the entry "
                "digest:BASE64 to RESCIND_KEYS or RescindPlugin(keys=...); `openssl rand -base64 32` generates one."
            )
        is_enabled = bool(parsed) if encrypt is None else encrypt
        has_encryption_keys = len(parsed) > 1  # one of the entries is the digest key
        return cls(
            is_enabled=is_enabled,
            key_ring=KeyRing(keys) if has_encryption_keys else None,
            digest_key=parsed.get(DIGEST_KEY_ID),
            is_declined=encrypt is False,
        )

    def build_codec(self, codec: PayloadCodec | None) -> PayloadCodec | None:
        """Combine the keys with the application's codec, which defaults to `RESCIND_CODEC`."""
        if isinstance(codec, StrictKeyRing):  # it must see each payload as it is stored
            return codec
        if isinstance(codec, _LayeredCodec):  # a client that was built from another client's configuration
            return self.build_codec(codec.inner) if self.key_ring else codec
        codec = codec or _import_converter().payload_codec
        if self.key_ring:
            return _LayeredCodec(inner=codec, key_ring=self.key_ring, is_enabled=self.is_enabled)
        if self.is_enabled and codec is None:
            raise EncryptionError(
                "Encryption is on, but there is only a digest key and no payload codec. Nothing was started. Add an "
                "ID:BASE64 key, give the client a codec, or set RESCIND_CODEC=module:name."
            )
        return codec

    def configure_converter(self, converter: DataConverter | None) -> DataConverter:
        """Return a data converter that encrypts payloads and failure messages as configured."""
        converter = converter or DataConverter.default
        if converter.external_storage is None and (storage := _import_converter().external_storage):
            converter = replace(converter, external_storage=storage)
        codec = self.build_codec(converter.payload_codec)
        if self.is_enabled:
            failures = _with_encoded_messages(converter.failure_converter_class)
            return replace(converter, payload_codec=codec, failure_converter_class=failures)
        return converter if codec is converter.payload_codec else replace(converter, payload_codec=codec)

    def validate_converter(self, converter: DataConverter) -> None:
        """Raise `EncryptionError` if a later plugin has undone `configure_converter`."""
        if not self.is_enabled:
            return
        codec = converter.payload_codec
        failures = converter.failure_converter_class
        # `build_codec` creates a new `_LayeredCodec`, which equals an intact one because that class is a dataclass.
        if self.build_codec(codec) != codec or _with_encoded_messages(failures) is not failures:
            raise EncryptionError(
                "A later plugin replaced the payload codec or the failure converter, so data would be stored in plain "
                "text. Nothing was started. Put RescindPlugin last among the client's plugins."
            )


def get_workflow_converter(client: Client, workflow_id: str) -> DataConverter:
    """Return the client's data converter for the payloads of a workflow."""
    context = WorkflowSerializationContext(namespace=client.namespace, workflow_id=workflow_id)
    return client.data_converter.with_context(context)


def get_key_fingerprints(codec: PayloadCodec | None) -> tuple[str, ...]:
    """Return the fingerprints of the codec's keys, or none if an application's codec with unknown keys takes part."""
    if isinstance(codec, StrictKeyRing):
        return codec.fingerprints
    if isinstance(codec, _LayeredCodec) and codec.inner is None:
        return codec.key_ring.fingerprints
    return ()


def require_keys(codec: PayloadCodec | None, undecodable: Sequence[Payload]) -> None:
    """Raise `KeysMissing` if Rescind encrypted a payload and the codec has no keys, as opposed to different ones."""
    if any(map(is_encrypted, undecodable)) and not isinstance(codec, KeyRing | StrictKeyRing | _LayeredCodec):
        raise KeysMissing(
            "This namespace is encrypted, and this process has no keys, so it runs neither sagas nor sweeps. Set "
            "RESCIND_KEYS. To turn encryption off, keep the keys and set RESCIND_ENCRYPT=0."
        )


def _read_switch() -> bool | None:
    value = os.environ.get("RESCIND_ENCRYPT", "").strip().lower()
    if value not in _SWITCH_VALUES:
        raise EncryptionError("RESCIND_ENCRYPT is neither 1 nor 0. Nothing was started. Correct or unset it.")
    return _SWITCH_VALUES[value]


def _import_converter() -> DataConverter:
    """Return a converter with what `RESCIND_CODEC` names. Only its codec and its External Storage are used."""
    name = os.environ.get("RESCIND_CODEC", "").strip()
    if not name:
        return DataConverter.default
    remedy = (
        "Nothing was started. Name a PayloadCodec, a DataConverter or a factory of either as module:name, and check "
        "PYTHONPATH."
    )
    try:
        target = pkgutil.resolve_name(name)
        named: object = target if isinstance(target, PayloadCodec | DataConverter) else target()
    except Exception as error:
        raise EncryptionError(f"Cannot load RESCIND_CODEC={name}: {error!r}. {remedy}") from error
    if isinstance(named, PayloadCodec):
        return DataConverter(payload_codec=named)
    if not isinstance(named, DataConverter):
        raise EncryptionError(f"RESCIND_CODEC={name} is not a payload codec. {remedy}")
    return named


@dataclass(frozen=True)
class _LayeredCodec(PayloadCodec, WithSerializationContext):
    """Encrypts the output of the application's codec, which may compress it, for example.

    Decoding always decrypts, even if `is_enabled` is False, so that keys can be rolled out before they are used.
    """

    inner: PayloadCodec | None
    key_ring: KeyRing
    is_enabled: bool

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        encoded = await self.inner.encode(payloads) if self.inner else list(payloads)
        return await self.key_ring.encode(encoded) if self.is_enabled else encoded

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        decrypted = await self.key_ring.decode(payloads)
        return await self.inner.decode(decrypted) if self.inner else decrypted

    def with_context(self, context: SerializationContext) -> _LayeredCodec:
        inner = self.inner
        return (
            replace(self, inner=inner.with_context(context))
            if isinstance(inner, WithSerializationContext)
            else self
        )


@functools.cache
def _with_encoded_messages(base: type[FailureConverter]) -> type[FailureConverter]:
    """Return a failure converter class that behaves like `base` and leaves no message in plain text."""
    if base in (DefaultFailureConverter, DefaultFailureConverterWithEncodedAttributes):
        return DefaultFailureConverterWithEncodedAttributes
    if issubclass(base, _EncodedMessages):
        return base
    return type(base.__name__, (_EncodedMessages, base), {})


class _EncodedMessages:
    """A mixin for an application's own failure converter, in the format of Temporal's encoding converter."""

    def to_failure(
        self, exception: BaseException, payload_converter: PayloadConverter, failure: Failure
    ) -> None:
        base: Any = super()
        base.to_failure(exception, payload_converter, failure)
        for cause in _iter_failures(failure):
            if not cause.HasField("encoded_attributes"):
                attributes = {"message": cause.message, "stack_trace": cause.stack_trace}
                cause.encoded_attributes.CopyFrom(payload_converter.to_payload(attributes))
            cause.message = "Encoded failure"
            cause.stack_trace = ""

    def from_failure(self, failure: Failure, payload_converter: PayloadConverter) -> Any:
        base: Any = super()
        restored = Failure.FromString(failure.SerializeToString())  # the original stays encoded
        for cause in _iter_failures(restored):
            with suppress(KeyError, TypeError):  # no attributes, or the application's own format
                attributes = payload_converter.from_payload(cause.encoded_attributes)
                # Both are read before either is set, so that a failure in another format is left unchanged.
                message = attributes["message"]
                stack_trace = attributes["stack_trace"]
                cause.message = message
                cause.stack_trace = stack_trace
        return base.from_failure(restored, payload_converter)


async def decode_failure_messages(failure: Failure, converter: DataConverter) -> None:
    """Restore, in place, the messages of a raw failure from a history or a description. Details stay encoded."""
    for cause in _iter_failures(failure):
        if cause.HasField("encoded_attributes"):
            with suppress(Exception):  # without the key, the message stays "Encoded failure"
                decoded = await converter.decode([cause.encoded_attributes])
                cause.message = decoded[0]["message"]


def _iter_failures(failure: Failure) -> Iterator[Failure]:
    yield failure
    while failure.HasField("cause"):
        failure = failure.cause
        yield failure
