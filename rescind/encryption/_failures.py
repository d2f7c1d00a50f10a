"""Moves failure messages and stack traces into payloads, the only part of a failure that a codec encrypts."""

import functools
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from temporalio.api.failure.v1 import Failure
from temporalio.converter import (
    DataConverter,
    DefaultFailureConverter,
    DefaultFailureConverterWithEncodedAttributes,
    FailureConverter,
    PayloadConverter,
)


@functools.cache
def with_encoded_messages(base: type[FailureConverter]) -> type[FailureConverter]:
    """Return a failure converter class that behaves like `base` and leaves no message in plain text."""
    if base in (DefaultFailureConverter, DefaultFailureConverterWithEncodedAttributes):
        return DefaultFailureConverterWithEncodedAttributes
    return base if issubclass(base, _EncodedMessages) else type(base.__name__, (_EncodedMessages, base), {})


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
            cause.message, cause.stack_trace = "Encoded failure", ""

    def from_failure(self, failure: Failure, payload_converter: PayloadConverter) -> Any:
        base: Any = super()
        restored = Failure.FromString(failure.SerializeToString())
        for cause in _iter_failures(restored):
            with suppress(KeyError, TypeError):  # no attributes, or the application's own format
                attributes = payload_converter.from_payload(cause.encoded_attributes)
                cause.message, cause.stack_trace = attributes["message"], attributes["stack_trace"]
        return base.from_failure(restored, payload_converter)


async def decode_failure_messages(failure: Failure, converter: DataConverter) -> None:
    """Restore, in place, the messages of a raw failure from a history or a description. Details stay encoded."""
    for cause in _iter_failures(failure):
        if cause.HasField("encoded_attributes"):
            with suppress(Exception):  # without the key, the message stays "Encoded failure"
                cause.message = (await converter.decode([cause.encoded_attributes]))[0]["message"]


def _iter_failures(failure: Failure) -> Iterator[Failure]:
    yield failure
    while failure.HasField("cause"):
        failure = failure.cause
        yield failure
