"""The plugin leaves a codec its serialization context."""

import dataclasses
from collections.abc import Sequence

import pytest
from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.converter import (
    ActivitySerializationContext,
    PayloadCodec,
    SerializationContext,
    WithSerializationContext,
)
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.ledger import Ledger
from tests.rescind.sagas import Sagas
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS, World

ENCODED: list[tuple[SerializationContext | None, bytes]] = []
"""What the codec below has encoded, each with the context that it was given for it."""


class Plain(PayloadCodec):
    """A codec that changes nothing, and uses no context."""

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """See base class."""
        return list(payloads)

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """See base class."""
        return list(payloads)


class Asking(Plain, WithSerializationContext):
    """One that wants to know what its payloads belong to."""

    def __init__(self, context: SerializationContext | None = None) -> None:
        self.context = context

    def with_context(self, context: SerializationContext) -> Asking:
        """See base class."""
        return Asking(context)

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """See base class."""
        ENCODED.extend((self.context, each.data) for each in payloads)
        return await super().encode(payloads)


@pytest.mark.ci
async def test_context_aware_codec_receives_step_activity_context(
    stack_environment: dict[str, str], ledger_dsn: str, ledger: Ledger, task_queue: str, world: World
) -> None:
    """It is told of a saga's steps as it is told of every other activity."""
    client = await Client.connect(
        stack_environment["TEMPORAL_ADDRESS"],
        plugins=[RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None)],
        data_converter=dataclasses.replace(pydantic_data_converter, payload_codec=Asking()),
    )
    async with Worker(client, task_queue=task_queue, workflows=[MakeThings]):
        handle = await Sagas(client, ledger, task_queue).start(
            MakeThings.run, Plan(world=world.name, things=["a"])
        )
        assert await handle.result() == ["a"]
    calls = [context for context, data in ENCODED if b"make_thing#1" in data]
    assert "make_thing" in {
        context.activity_type for context in calls if isinstance(context, ActivitySerializationContext)
    }
