"""Keeps the sweeps running after the application has changed its payload codec.

A schedule passes its stored input, last result and last failure to each new run, and the SDK decodes them before any
workflow code runs. Unlike the application's workflows, a schedule cannot be drained before the change.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace

from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.converter import DataConverter, PayloadCodec, SerializationContext, WithSerializationContext

from rescind._core.encryption._config import require_keys
from rescind._core.encryption._keys import StrictKeyRing
from rescind._core.sweeper._workflow import SWEEP_ID

_LOG = logging.getLogger(__name__)


def with_sweep_codec(client: Client) -> Client:
    """Return a client for the system worker, which gives a sweep None for each payload that it cannot decode."""
    if isinstance(client.data_converter.payload_codec, StrictKeyRing):  # it has placeholders of its own
        return client
    config = client.config(active_config=True)
    config["plugins"] = []  # the active configuration already includes the plugins' changes
    config["data_converter"] = replace(
        client.data_converter, payload_codec=_SweepCodec(client.data_converter)
    )
    return Client(**config)


@dataclass(frozen=True)
class _SweepCodec(PayloadCodec, WithSerializationContext):
    """Wraps the application's codec, and changes only how a sweep's payloads are decoded.

    Attributes:
        converter: The application's converter, which has the codec, if any.
        is_sweep: Whether the payloads belong to a sweep workflow. The SDK names the workflow through `with_context`.
    """

    converter: DataConverter
    is_sweep: bool = False

    def with_context(self, context: SerializationContext) -> _SweepCodec:
        workflow_id: str = getattr(context, "workflow_id", None) or ""
        return _SweepCodec(self.converter.with_context(context), is_sweep=workflow_id.startswith(SWEEP_ID))

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        codec = self.converter.payload_codec
        return await codec.encode(payloads) if codec else list(payloads)

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        codec = self.converter.payload_codec
        try:
            decoded = await codec.decode(payloads) if codec else list(payloads)
            if self.is_sweep:
                # A codec returns the payloads of another codec unchanged, so only converting them reveals those.
                self.converter.payload_converter.from_payloads(decoded)
        except Exception as error:
            if not self.is_sweep:
                raise
            # A worker that lacks the keys must fail instead. Its sweep would store a result in plain text, which would
            # let other workers without keys start.
            require_keys(codec, payloads)
            _LOG.warning("The sweeper continues without a value that another codec or key encoded: %r", error)
            return [Payload(metadata={"encoding": b"binary/null"}) for _ in payloads]
        return decoded
