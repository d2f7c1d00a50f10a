"""The plugin in an application that has its own converter, codec, interceptors, activities and plugins."""

import asyncio
import dataclasses
import gc
from collections.abc import Sequence
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
import temporalio.client
from psycopg.conninfo import make_conninfo
from temporalio import activity, workflow
from temporalio.api.common.v1 import Payload
from temporalio.api.failure.v1 import Failure
from temporalio.client import Client
from temporalio.converter import (
    CompositePayloadConverter,
    DataConverter,
    DefaultFailureConverter,
    DefaultPayloadConverter,
    JSONPlainPayloadConverter,
    JSONTypeConverter,
    PayloadCodec,
    PayloadConverter,
)
from temporalio.plugin import SimplePlugin
from temporalio.worker import (
    ActivityInboundInterceptor,
    ExecuteActivityInput,
    Interceptor,
    UnsandboxedWorkflowRunner,
    Worker,
    WorkflowRunner,
)

from rescind import PluginConfigurationError, RescindPlugin, Saga, SagaState
from rescind._core.saga._block import run_block
from rescind.ledger import Ledger
from tests.rescind.sagas import Sagas, eventually, until, until_called
from tests.rescind.toy_workflows import WORKFLOWS, MakeThings, Plan
from tests.rescind.toy_world import MAKE_THING, TOOLS, MakeThing, World
from tests.support.app import ConnectApp


class ReversingCodec(PayloadCodec):
    """Turns the bytes of every payload around, and marks them as turned."""

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """See base class."""
        return [
            Payload(metadata={"encoding": b"binary/reversed"}, data=each.SerializeToString()[::-1])
            for each in payloads
        ]

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """See base class."""
        return [Payload.FromString(each.data[::-1]) for each in payloads]


class MarkingFailures(DefaultFailureConverter):
    """Names the application as the source of each failure."""

    def to_failure(
        self, exception: BaseException, payload_converter: PayloadConverter, failure: Failure
    ) -> None:
        """See base class."""
        super().to_failure(exception, payload_converter, failure)
        failure.source = "our application"


class Shouting(JSONTypeConverter):
    """Reads text in capitals."""

    def to_typed_value(self, hint: type, value: Any) -> Any:
        """See base class."""
        return value.upper() if hint is str else JSONTypeConverter.Unhandled


class ForeignPayloads(CompositePayloadConverter):
    """A converter that does not read Pydantic models."""

    def __init__(self) -> None:
        parts = DefaultPayloadConverter.default_encoding_payload_converters
        json = JSONPlainPayloadConverter(custom_type_converters=[Shouting()])
        super().__init__(*(json if each.encoding == "json/plain" else each for each in parts))


class ForeignRunner(WorkflowRunner):
    """A workflow runner that is not Temporal's."""

    def prepare_workflow(self, defn: Any) -> None:
        """See base class."""

    def create_instance(self, det: Any) -> Any:
        """See base class."""
        raise NotImplementedError


class Counting(temporalio.client.Interceptor, Interceptor):
    """Counts the activities by their names."""

    def __init__(self) -> None:
        self.seen: list[str] = []

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        seen = self.seen

        class _Counted(ActivityInboundInterceptor):
            async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
                seen.append(activity.info().activity_type)
                return await super().execute_activity(input)

        return _Counted(next)


@activity.defn
async def greet(name: str) -> str:
    """An activity that the application had before."""
    return f"hello {name}"


@workflow.defn
class Greet:
    """A workflow that the application had before."""

    @workflow.run
    async def run(self, plan: Plan) -> str:
        """Greet whoever the world is."""
        greeting: str = await workflow.execute_activity(
            "greet", plan.world, start_to_close_timeout=timedelta(seconds=60), result_type=str
        )
        return greeting


@workflow.defn
class MakeLoosely:
    """A workflow without a model of its own."""

    @workflow.run
    async def run(self, world: str) -> str:
        """Make a thing in the world, whose name arrives in capitals."""
        async with Saga() as saga:
            made = await saga.step(MAKE_THING, MakeThing(world=world.lower(), name="a"))
            await saga.commit()
        return made.name


async def connected(stack_environment: dict[str, str], *plugins: Any, **options: Any) -> Client:
    """A client of the dev server with these plugins."""
    return await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=plugins, **options)


@pytest.mark.ci
async def test_everything_that_an_application_has_already(
    stack_environment: dict[str, str], ledger_dsn: str, ledger: Ledger, task_queue: str, world: World
) -> None:
    """Codec, failure converter, interceptors, activities, workflows and other plugins go on working, with sagas."""
    counting, other = Counting(), Counting()
    converter = DataConverter(payload_codec=ReversingCodec(), failure_converter_class=MarkingFailures)
    client = await connected(
        stack_environment,
        SimplePlugin("their.Plugin", interceptors=[other], activities=[greet]),
        RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None),
        data_converter=converter,
        interceptors=[counting],
    )
    sagas = Sagas(client, ledger, task_queue)
    world.plan["make b"] = ["refuse"]
    async with Worker(client, task_queue=task_queue, workflows=[*WORKFLOWS, Greet]):
        greeted = await sagas.start(Greet.run, Plan(world="world", things=[]))
        assert await greeted.result() == "hello world"
        made = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
        assert await made.result() == ["a"]
        undone = await sagas.start(MakeThings.run, Plan(world=world.name, things=["c", "b"]))
        failure = await sagas.failure(undone)
    assert (failure.type, failure.failure and failure.failure.source) == ("SagaUndone", "our application")
    assert list(world.things) == ["a"]
    assert counting.seen == other.seen
    assert {"greet", "make_thing", "unmake_thing", "rescind.seal"} <= set(counting.seen)
    history = await made.fetch_history()
    payload = history.events[0].workflow_execution_started_event_attributes.input.payloads[0]
    assert payload.metadata["encoding"] == b"binary/reversed"


@pytest.mark.ci
async def test_sagas_run_with_custom_payload_converter(
    stack_environment: dict[str, str], ledger_dsn: str, ledger: Ledger, task_queue: str, world: World
) -> None:
    """It goes on with all but Rescind's own models, and sagas run beside it."""
    foreign = dataclasses.replace(DataConverter.default, payload_converter_class=ForeignPayloads)
    client = await connected(
        stack_environment, RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None), data_converter=foreign
    )
    async with Worker(
        client, task_queue=task_queue, workflows=[MakeLoosely], workflow_runner=UnsandboxedWorkflowRunner()
    ):
        made = await client.start_workflow(MakeLoosely.run, world.name, id=task_queue, task_queue=task_queue)
        assert await made.result() == "A"
        assert (await Sagas(client, ledger, task_queue).view(made)).state is SagaState.SEALED


async def test_plugin_on_worker_but_not_client_is_rejected(
    stack_environment: dict[str, str], ledger_dsn: str
) -> None:
    """It is refused when the worker is made, in words that say what to write."""
    client = await connected(stack_environment)
    with pytest.raises(PluginConfigurationError) as refused:
        Worker(
            client,
            task_queue="nobody",
            workflows=WORKFLOWS,
            plugins=[RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None)],
        )
    assert "Client.connect(..., plugins=[RescindPlugin(...)])" in str(refused.value)


async def test_worker_is_rejected_if_later_plugin_replaces_converter(
    stack_environment: dict[str, str], ledger_dsn: str
) -> None:
    """The worker is refused, since its first saga would hang."""
    overriding = SimplePlugin("overriding", data_converter=DataConverter.default)
    client = await connected(
        stack_environment, RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None), overriding
    )
    with pytest.raises(PluginConfigurationError, match="Put RescindPlugin last among the client's plugins"):
        Worker(client, task_queue="nobody", workflows=WORKFLOWS)


async def test_subclass_of_the_unsandboxed_runner_runs_sagas(
    client: Client, ledger: Ledger, task_queue: str, world: World
) -> None:
    class ProfilingRunner(UnsandboxedWorkflowRunner):
        pass

    async with Worker(
        client, task_queue=task_queue, workflows=[MakeThings], workflow_runner=ProfilingRunner()
    ):
        handle = await Sagas(client, ledger, task_queue).start(
            MakeThings.run, Plan(world=world.name, things=["a"])
        )
        assert await handle.result() == ["a"]
    assert list(world.things) == ["a"]


async def test_unknown_workflow_runner_is_rejected(client: Client, task_queue: str) -> None:
    """It is refused when the worker is made."""
    with pytest.raises(PluginConfigurationError) as refused:
        Worker(client, task_queue=task_queue, workflows=WORKFLOWS, workflow_runner=ForeignRunner())
    assert "ForeignRunner" in str(refused.value)
    assert "SandboxedWorkflowRunner" in str(refused.value)


@pytest.mark.ci
async def test_two_workers_of_one_client_in_one_process(
    client: Client, ledger: Ledger, task_queue: str, world: World
) -> None:
    """They share the ledger's connections; the one that stays works on after the other has stopped."""
    sagas, other = Sagas(client, ledger, task_queue), Sagas(client, ledger, f"{task_queue}-2")
    async with Worker(client, task_queue=task_queue, workflows=[MakeThings]):
        async with Worker(client, task_queue=f"{task_queue}-2", workflows=[MakeThings]):
            first = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
            second = await other.start(MakeThings.run, Plan(world=world.name, things=["b"]))
            assert [await first.result(), await second.result()] == [["a"], ["b"]]
        after = await sagas.start(MakeThings.run, Plan(world=world.name, things=["c"]))
        assert await after.result() == ["c"]
        assert (await sagas.view(after)).state is SagaState.SEALED


@pytest.mark.ci
async def test_workers_that_start_at_once_share_one_pool(
    connect_app: ConnectApp, ledger_dsn: str, task_queue: str
) -> None:
    """The last one to stop closes it. Three pools would have at least three connections."""

    async def is_closed() -> bool:
        return not await connections(ledger_dsn, task_queue)

    client = await connect_app(
        TOOLS, ledger=make_conninfo(ledger_dsn, application_name=task_queue), ledger_connections=2
    )
    workers = [
        Worker(client, task_queue=f"{task_queue}-{number}", workflows=[MakeThings]) for number in range(3)
    ]
    running = [asyncio.create_task(worker.run()) for worker in workers]
    await eventually(lambda: all(worker.is_running for worker in workers))
    assert await connections(ledger_dsn, task_queue) in (1, 2)
    await asyncio.gather(*(worker.shutdown() for worker in workers))
    await asyncio.gather(*running)
    await until(is_closed)


async def connections(dsn: str, application: str) -> int:
    """How many connections to the database go by this application's name."""
    async with await psycopg.AsyncConnection.connect(dsn) as connection:
        counted = await connection.execute(
            "select count(*) from pg_stat_activity where application_name = %s", [application]
        )
        row = await counted.fetchone()
    assert row is not None
    return int(row[0])


async def test_graceful_shutdown_defaults_to_longest_tool_attempt(client: Client, task_queue: str) -> None:
    """By default as long as the longest attempt of any tool; an explicit time is kept."""
    worker = Worker(client, task_queue=task_queue, workflows=WORKFLOWS)
    longest = max(tool.undo_start_to_close for tool in TOOLS)
    assert (
        worker.config(active_config=True).get("graceful_shutdown_timeout") == longest == timedelta(seconds=18)
    )
    limit = timedelta(seconds=1)
    own = Worker(client, task_queue=f"{task_queue}-own", workflows=WORKFLOWS, graceful_shutdown_timeout=limit)
    assert own.config(active_config=True).get("graceful_shutdown_timeout") == limit


@pytest.mark.ci
async def test_worker_shutdown_mid_step_finishes_step_once(
    client: Client, ledger: Ledger, task_queue: str, world: World
) -> None:
    """The step finishes and is on record; another worker ends the saga, with one effect."""
    sagas = Sagas(client, ledger, task_queue)
    world.plan["make a"] = ["held"]
    async with Worker(client, task_queue=task_queue, workflows=[MakeThings]) as worker:
        handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"]))
        await until_called(world, "make a")
        stopping = asyncio.create_task(worker.shutdown())
        await eventually(worker._shutdown_event.is_set)
        world.release("make a")
        await stopping
    assert list(world.things) == ["a"]
    gc.collect()  # what the worker had in its cache is thrown away in silence
    async with Worker(client, task_queue=task_queue, workflows=[MakeThings]):
        assert await handle.result() == ["a", "b"]
    assert world.makes["a"] == 1


async def test_saga_exit_tolerates_already_closed_generator() -> None:
    """The garbage collector may end the block's generator before the workflow that is in the block."""
    saga = object.__new__(Saga)
    block: Any = run_block(SimpleNamespace(enter=lambda: asyncio.sleep(0)))  # has no `exit` to call
    saga._scope = block
    await block.__aenter__()
    await block.gen.aclose()
    assert await saga.__aexit__(GeneratorExit, GeneratorExit(), None) is None


@pytest.mark.parametrize("name", ["threads", "ledger_connections", "undo_page"])
def test_zero_capacity_is_rejected(name: str) -> None:
    """It is refused at once, instead of a worker that waits for a place that never comes."""
    options: dict[str, Any] = {name: 0}
    with pytest.raises(ValueError, match=f"{name}=0"):
        RescindPlugin(TOOLS, **options)
