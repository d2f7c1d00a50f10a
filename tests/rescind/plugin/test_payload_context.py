"""A worker computes less where no part of the data converter asks what a payload belongs to, and only there."""

import dataclasses
from collections.abc import Sequence
from typing import Any

import pytest
from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.contrib.pydantic import PydanticPayloadConverter, pydantic_data_converter
from temporalio.converter import (
    ActivitySerializationContext,
    DataConverter,
    DefaultFailureConverter,
    PayloadCodec,
    SerializationContext,
    WithSerializationContext,
)
from temporalio.worker import Worker
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner

from rescind import RescindPlugin
from rescind._core.plugin._worker_setup import skip_serialization_context
from rescind._temporal_compat import NoSerializationContextRunner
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


class AskingFailures(DefaultFailureConverter, WithSerializationContext):
    """The same for failures."""

    def with_context(self, context: SerializationContext) -> AskingFailures:
        """See base class."""
        return AskingFailures()


class AskingPayloads(PydanticPayloadConverter):
    """The same for values."""

    def with_context(self, context: SerializationContext) -> AskingPayloads:
        """See base class."""
        return AskingPayloads()


class OwnRunner(SandboxedWorkflowRunner):
    """An application's own sandbox."""


def converter(**parts: Any) -> DataConverter:
    """Pydantic's data converter with other parts."""
    return dataclasses.replace(pydantic_data_converter, **parts)


@pytest.mark.parametrize(
    ("parts", "asks"),
    [
        ({}, False),
        ({"payload_codec": Plain()}, False),
        ({"payload_codec": Asking()}, True),
        ({"failure_converter_class": AskingFailures}, True),
        ({"payload_converter_class": AskingPayloads}, True),
        ({"external_storage": object()}, True),
    ],
    ids=["nobody", "codec", "asking codec", "asking failures", "asking payloads", "storage"],
)
def test_serialization_context_is_skipped_only_if_unused(
    parts: dict[str, Any], asks: bool, monkeypatch
) -> None:
    """The sandbox stays as it is where one part of the converter asks; its restrictions always stay."""
    monkeypatch.setattr("temporalio.__version__", "1.38.0")  # the scheduled run installs an untested one
    runner = SandboxedWorkflowRunner()
    chosen = skip_serialization_context(runner, converter(**parts))
    assert isinstance(chosen, SandboxedWorkflowRunner)
    assert isinstance(chosen, NoSerializationContextRunner) is not asks
    assert chosen.restrictions is runner.restrictions


@pytest.mark.parametrize("version", ["1.99.0", "1.380.0", "2.38.0"])
def test_untested_sdk_version(version: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The speed patch is skipped."""
    monkeypatch.setattr("temporalio.__version__", version)
    runner = SandboxedWorkflowRunner()
    assert skip_serialization_context(runner, converter()) is runner


def test_custom_workflow_runner_is_not_replaced() -> None:
    """It stays."""
    own = OwnRunner()
    assert skip_serialization_context(own, converter()) is own


@pytest.mark.ci
async def test_context_aware_codec_receives_step_activity_context(
    stack_environment: dict[str, str], ledger_dsn: str, ledger: Ledger, task_queue: str, world: World
) -> None:
    """It is told of a saga's steps as it is told of every other activity."""
    client = await Client.connect(
        stack_environment["TEMPORAL_ADDRESS"],
        plugins=[RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None)],
        data_converter=converter(payload_codec=Asking()),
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
