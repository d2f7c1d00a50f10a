"""An outage is logged once with its traceback, then at intervals, and at its end."""

import logging
from datetime import timedelta

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.worker import Worker

from rescind import Saga, idempotency_key, undoable
from rescind._core._timings import TIMINGS
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._outage_log import OUTAGE_LOGGER, OutageLog
from rescind.ledger import LedgerUnavailable
from tests.rescind.plugin.test_lost_connection import relayed
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_workflows import WORKFLOWS, MakeThings, Plan
from tests.rescind.toy_world import TOOLS, WORLDS

pytestmark = pytest.mark.ci


def list_records(caplog, logger=OUTAGE_LOGGER.name, level=logging.WARNING):
    return [record for record in caplog.records if record.name == logger and record.levelno == level]


def assert_one_outage(caplog):
    first, *others = list_records(caplog)
    assert first.exc_info
    assert not any(record.exc_info or "\n" in record.getMessage() for record in others)
    assert "available again" in others[-1].getMessage()
    assert list_records(caplog, "temporalio.activity") == list_records(caplog, "stamina") == []


def count_lowered_failures(caplog):
    return sum(
        "as failed" in record.getMessage()
        for record in list_records(caplog, "temporalio.activity", logging.DEBUG)
    )


async def test_ledger_outage_logs_no_failed_attempt(
    connect_app, ledger_dsn, ledger, task_queue, world, caplog, monkeypatch
):
    caplog.set_level(logging.DEBUG, "temporalio.activity")
    monkeypatch.setattr(TIMINGS, "outage_log_seconds", 0.5)
    options = conninfo_to_dict(ledger_dsn)
    async with relayed(f"{options['host']}:{options['port']}") as (relay, address):
        client = await connect_app(
            TOOLS, ledger=make_conninfo(ledger_dsn, port=address.rpartition(":")[2]), operations=False
        )
        sagas, world.plan["make a"] = Sagas(client, ledger, task_queue), ["held"]
        async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS):
            handles = [await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))]
            await eventually(lambda: "make a" in world.log)
            relay.cut()
            with monkeypatch.context() as patch:
                patch.setattr(TIMINGS, "ledger_acquire_seconds", 0.2)
                world.release("make a")
                handles.append(await sagas.start(MakeThings.run, Plan(world=world.name, things=["b"])))
                await eventually(
                    lambda: count_lowered_failures(caplog) >= 3 and len(list_records(caplog)) >= 2
                )
            relay.away = False
            assert [await handle.result() for handle in handles] == [["a"], ["b"]]
    assert_one_outage(caplog)


async def test_lookup_outage_logs_no_failed_attempt(connect_app, ledger, task_queue, world, caplog):
    caplog.set_level(logging.DEBUG, "temporalio.activity")
    world.plan["make a"], world.plan["find a"] = ["lose_reply"], ["lose_reply"] * 3
    client = await connect_app(TOOLS, operations=False)
    async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS):
        handle = await Sagas(client, ledger, task_queue).start(
            MakeThings.run, Plan(world=world.name, things=["a"])
        )
        assert await handle.result() == ["a"]
    [own_failure] = list_records(caplog, "temporalio.activity")
    assert own_failure.getMessage().endswith("the reply was lost")
    caplog.records.remove(own_failure)
    assert count_lowered_failures(caplog) == 3
    assert_one_outage(caplog)


@activity.defn
async def book_room(world: str) -> str:
    WORLDS[world].make("room", idempotency_key())
    return "room"


@activity.defn
async def cancel_room(world: str) -> None:
    WORLDS[world].take_away("room")
    WORLDS[world].plan["find room"] = ["fail"] * 3


async def find_room(world: str) -> str | None:
    if WORLDS[world].next("find room") == "fail":
        raise ConnectionRefusedError("the hotel is unreachable")
    return "room" if WORLDS[world].owner("room") == idempotency_key() else None


undoable(book_room, undo=cancel_room, lookup=find_room, idempotent=True, lookup_by_key=True)


@workflow.defn(sandboxed=False)
class BookAndRollBack:
    """Undoes its only step."""

    @workflow.run
    async def run(self, world: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(book_room, world, start_to_close_timeout=timedelta(seconds=60))
            await saga.rollback()


async def test_verification_that_outlasts_the_wait_for_its_lookup_logs_no_failed_attempt(
    connect_app, task_queue, world, caplog, monkeypatch
):
    caplog.set_level(logging.DEBUG, "temporalio.activity")
    monkeypatch.setattr(TIMINGS, "lookup_retry_seconds", 0)
    client = await connect_app(operations=False)
    async with Worker(
        client, task_queue=task_queue, workflows=[BookAndRollBack], activities=[book_room, cancel_room]
    ):
        await client.execute_workflow(BookAndRollBack.run, world.name, id=task_queue, task_queue=task_queue)
    assert count_lowered_failures(caplog) == 3
    assert_one_outage(caplog)


@workflow.defn(sandboxed=False)
class CallActivity:
    """Calls an activity until it succeeds, or for a number of attempts."""

    @workflow.run
    async def run(self, name: str, attempts: int) -> None:
        policy = RetryPolicy(timedelta(milliseconds=10), 1, maximum_attempts=attempts)
        await workflow.execute_activity(
            name, start_to_close_timeout=timedelta(seconds=60), retry_policy=policy
        )


async def test_temporal_outage_is_logged_once_but_the_applications_failures_as_before(
    connect_app, stack_environment, task_queue, caplog
):
    async with relayed(stack_environment["TEMPORAL_ADDRESS"]) as (relay, address):
        unreachable = await Client.connect(address)
        relay.cut()

        @activity.defn(name="rescind.probe")
        async def probe() -> None:
            await (unreachable if activity.info().attempt < 4 else get_client()).service_client.check_health()

        @activity.defn
        async def own() -> None:
            if activity.info().attempt > 1:
                raise LedgerUnavailable("the application's own ledger client has failed")
            await unreachable.service_client.check_health()

        client = await connect_app(operations=False)
        async with Worker(client, task_queue=task_queue, workflows=[CallActivity], activities=[probe, own]):
            options = {"id": task_queue, "task_queue": task_queue}
            await client.execute_workflow(CallActivity.run, args=["rescind.probe", 0], **options)
            assert_one_outage(caplog)
            with pytest.raises(WorkflowFailureError):
                await client.execute_workflow(CallActivity.run, args=["own", 2], **options)
    assert [bool(record.exc_info) for record in list_records(caplog, "temporalio.activity")] == [True, True]


def test_outage_ends_only_with_a_call_that_had_failed_and_a_relapse_has_no_traceback(caplog):
    log = OutageLog("The ledger")
    for _ in range(2):
        log.record_failure(LedgerUnavailable("paused"), "begin")
        log.record_success("watch_timeline")
        log.record_failure(LedgerUnavailable("paused"), "begin")
        log.record_success("begin")
    assert [bool(record.exc_info) for record in caplog.records] == [True, False, False, False]
