"""Sagas run in every worker layout, and the plugin takes no activity task that is not its own."""

import asyncio
import logging
import warnings
from collections.abc import Sequence

import pytest
from temporalio import activity
from temporalio.client import Client
from temporalio.common import RawValue
from temporalio.converter import DataConverter
from temporalio.plugin import SimplePlugin
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import CustomSlotSupplier, FixedSizeSlotSupplier, Worker, WorkerTuner

from rescind import RescindPlugin
from rescind._core.plugin._routing import ActivityMover, describe_activity_queue
from rescind._core.protocol._system_workflows import UndoSagaInput
from rescind._core.recovery._undo_workflow import UndoSagaWorkflow
from tests.rescind.namespaces import new_namespace
from tests.rescind.plugin.layout_workflows import Depot, HoldAndFail, Ping, ping
from tests.rescind.plugin.test_payloads import Shouting
from tests.rescind.sagas import get_undone_things, until
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS

pytestmark = pytest.mark.ci

WORKFLOWS = [Ping, MakeThings, HoldAndFail]


@pytest.fixture
def connect(stack_environment, ledger_dsn):
    """Connect with a new plugin, as another process would. `tools=None` leaves the plugin out."""

    async def connect(tools=(), *, later=(), operations=False, **options):
        plugin = RescindPlugin(tools or (), ledger=ledger_dsn, operations=operations, sweeping=None)
        plugins = [] if tools is None else [plugin, *later]
        return await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=plugins, **options)

    return connect


async def check_ping_and_saga(sagas, world):
    queue = sagas.task_queue
    assert await sagas.client.execute_workflow(Ping.run, id=queue, task_queue=queue) == ["pong"] * 8
    await sagas.failure(await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], fail=True)))
    assert get_undone_things(world) == ["a"]


@pytest.mark.parametrize(
    "tools",
    [None, *(pytest.param(each, marks=pytest.mark.release) for each in ((), TOOLS))],
    ids=["no-plugin", "no-tools", "same-tools"],
)
async def test_separate_workers_on_one_queue(connect, sagas, task_queue, world, tools):
    async with (
        Worker(await connect(TOOLS), task_queue=task_queue, workflows=WORKFLOWS),
        Worker(await connect(tools), task_queue=task_queue, activities=[ping], identity="activities"),
    ):
        await check_ping_and_saga(sagas, world)
        pollers = (await describe_activity_queue(sagas.client, task_queue)).pollers
    assert [poller.identity for poller in pollers] == ["activities"]


@pytest.mark.parametrize("declines", [False, True], ids=["no-tools", "no-remote-activities"])
async def test_tools_run_on_the_activity_worker(connect, sagas, task_queue, world, declines):
    client = await connect(TOOLS if declines else ())
    async with (
        Worker(client, task_queue=task_queue, workflows=WORKFLOWS, no_remote_activities=declines),
        Worker(await connect(TOOLS), task_queue=task_queue, activities=[ping], identity="activities"),
    ):
        handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], fail=True))
        await sagas.failure(handle)
    events = (await handle.fetch_history()).events
    assert [event.activity_task_started_event_attributes.identity for event in events].count(
        "activities"
    ) == 2
    assert get_undone_things(world) == ["a"]


async def test_dynamic_activity_receives_only_application_calls(connect, sagas, task_queue, world):
    received = set()

    @activity.defn(dynamic=True)
    async def anything(_: Sequence[RawValue]) -> str:
        received.add(activity.info().activity_type)
        return "pong"

    async with (
        Worker(await connect(TOOLS), task_queue=task_queue, workflows=WORKFLOWS),
        Worker(await connect(None), task_queue=task_queue, activities=[anything]),
    ):
        await check_ping_and_saga(sagas, world)
    assert received == {"ping"}


async def test_activities_added_by_later_plugin_run_alongside_sagas(connect, sagas, task_queue, world):
    client = await connect(TOOLS, later=[SimplePlugin("ping", activities=[ping])])
    async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS):
        await check_ping_and_saga(sagas, world)


async def test_one_plugin_serves_workers_with_different_instances(connect, sagas, task_queue):
    """Each instance undoes its own step, and the workflow's queue needs no activity worker."""
    client, eu, us = await connect(), Depot(), Depot()
    queues = [f"{task_queue}-eu", f"{task_queue}-us"]
    async with (
        Worker(client, task_queue=queues[0], activities=eu.activities),
        Worker(client, task_queue=queues[1], activities=us.activities),
        Worker(client, task_queue=task_queue, workflows=WORKFLOWS) as last,
    ):
        assert (await sagas.failure(await sagas.start(HoldAndFail.run, queues))).type == "Declined"
    assert [eu.log, us.log] == [[f"hold {queue}", f"free {queue}"] for queue in queues]
    registered = map(activity._Definition.from_callable, last.config(active_config=True)["activities"])
    assert not [definition.name for definition in registered if "crate" in definition.name]


async def test_sandbox_unsafe_log_handler_does_not_fail_workflow_task(
    connect, sagas, task_queue, monkeypatch
):
    """The warning that an undo logs does not fail the workflow task."""
    logged_at = []

    class ClockHandler(logging.Handler):
        def emit(self, _record):
            import time  # noqa: PLC0415  (the sandbox restricts only modules imported inside it)

            logged_at.append(time.time())

    monkeypatch.setattr(logging.getLogger("temporalio.workflow"), "handlers", [ClockHandler()])
    async with Worker(
        await connect(), task_queue=task_queue, workflows=WORKFLOWS, activities=Depot().activities
    ):
        assert (await sagas.failure(await sagas.start(HoldAndFail.run, [task_queue]))).type == "Declined"
    assert logged_at


async def test_custom_converter_causes_no_warnings(connect, task_queue):
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        client = await connect(TOOLS, data_converter=DataConverter(payload_converter_class=Shouting))
        async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS, activities=[ping]):
            await client.execute_workflow(Ping.run, id=task_queue, task_queue=task_queue)
    assert [str(warning.message) for warning in warned if warning.category is not ResourceWarning] == []


@pytest.mark.release
@pytest.mark.parametrize("gains_activities", [False, True], ids=["to-companion", "from-companion"])
async def test_step_scheduled_for_previous_layout_runs_on_next_worker(
    connect, sagas, task_queue, world, gains_activities
):
    """The next worker fetches the step from the queue that it does not poll, as after an upgrade from 0.2.0."""
    before, after = ([], [ping]) if gains_activities else ([ping], [])
    options = {"task_queue": task_queue, "workflows": WORKFLOWS, "max_cached_workflows": 0}
    async with Worker(
        await connect(TOOLS), activities=before, tuner=tuner_without_activity_slots(), **options
    ):
        handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"]))
        await sagas.until(handle, "activity_task_scheduled")
    assert not world.log
    async with Worker(await connect(TOOLS), activities=after, **options):
        assert await handle.result() == ["a", "b"]


@pytest.mark.release
async def test_unmovable_activity_logs_queue_and_runs_on_temporary_worker(
    connect, sagas, task_queue, world, caplog, monkeypatch
):
    """The log names the queue, and a temporary worker on that queue finishes the step."""

    async def reject(*_args, **_options):
        raise RPCError("unknown method", RPCStatusCode.UNIMPLEMENTED, b"")

    async def is_logged():
        return any(record.levelname == "ERROR" and task_queue in record.args for record in caplog.records)

    options = {"task_queue": task_queue, "workflows": WORKFLOWS, "max_cached_workflows": 0}
    async with Worker(
        await connect(TOOLS), activities=[ping], tuner=tuner_without_activity_slots(), **options
    ):
        handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
        await sagas.until(handle, "activity_task_scheduled")
    client = await connect(TOOLS)
    monkeypatch.setattr(client.workflow_service, "update_activity_options", reject)
    async with Worker(client, **options):
        await until(is_logged)
        async with Worker(await connect(TOOLS), task_queue=task_queue):
            assert await handle.result() == ["a"]


def tuner_without_activity_slots():
    class NoSlots(CustomSlotSupplier):
        async def reserve_slot(self, ctx):
            await asyncio.Event().wait()

        def try_reserve_slot(self, ctx): ...
        def mark_slot_used(self, ctx): ...
        def release_slot(self, ctx): ...

    some = FixedSizeSlotSupplier(5)
    return WorkerTuner.create_composite(
        workflow_supplier=some, activity_supplier=NoSlots(), local_activity_supplier=some, nexus_supplier=some
    )


@pytest.mark.release
async def test_another_process_undoes_a_saga_of_a_workflow_only_worker(connect, stack_environment, world):
    namespace = await new_namespace(stack_environment["TEMPORAL_ADDRESS"], "layouts")
    client = await connect(TOOLS, namespace=namespace)
    async with (
        Worker(client, task_queue="q", workflows=WORKFLOWS),
        Worker(await connect(None, namespace=namespace), task_queue="q", activities=[ping]),
    ):
        handle = await client.start_workflow(
            MakeThings.run, Plan(world=world.name, things=["a"]), id="w", task_queue="q"
        )
        await handle.result()
        params = UndoSagaInput(
            saga=f"w/{handle.first_execution_run_id}", who="ada", why="test", committed=True, task_queue="q"
        )
        async with Worker(await connect(operations=True, namespace=namespace), task_queue="other"):
            undo = await client.start_workflow(
                UndoSagaWorkflow.run, params, id="undo", task_queue="rescind-operations"
            )
            await undo.result()
    events = (await undo.fetch_history()).events
    queues = {event.activity_task_scheduled_event_attributes.task_queue.name for event in events}
    assert queues - {""} == {"q.rescind"}, "no activity had to be moved"
    assert get_undone_things(world) == ["a"]


@pytest.mark.release
async def test_step_is_settled_by_its_restarted_activity_worker(connect, sagas, task_queue, monkeypatch):
    """The companion, which lacks the activity, leaves the waiting lookup alone."""
    decisions, should_take = asyncio.Queue(), ActivityMover._should_take

    def record_decision(mover, tool):
        decisions.put_nowait(decision := should_take(mover, tool))
        return decision

    monkeypatch.setattr(ActivityMover, "_should_take", record_decision)
    client = await connect(TOOLS)
    async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS):
        handle = await sagas.start(HoldAndFail.run, [task_queue])
        await sagas.until(handle, "activity_task_scheduled")
        await handle.cancel()

        async def is_settling():
            pending = (await handle.describe()).raw_description.pending_activities
            return [(item.activity_type.name, item.activity_options.task_queue.name) for item in pending] == [
                ("rescind.settle", task_queue)
            ]

        await until(is_settling)
        assert await decisions.get() is False
        async with Worker(await connect(), task_queue=task_queue, activities=Depot().activities):
            await sagas.cancelled(handle)
