"""The sweeper's schedule, and the alerts about what only an operator can decide."""

import asyncio
from collections.abc import AsyncIterator
from datetime import timedelta

import pytest
from temporalio.client import Client, ScheduleHandle, ScheduleOverlapPolicy
from temporalio.worker import Worker

from rescind._core.sweeper._incidents import recall_incidents
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from rescind.reconciliation import Pace
from rescind.recovery import SWEEP_ID, Sweeping, fetch_sweep_count, keep_sweeping
from tests.rescind.alerts.pager import BrokenChannel, Pager, SlowChannel
from tests.rescind.namespaces import client_with_sweeper
from tests.rescind.recovery.conftest import trigger_sweep
from tests.rescind.recovery.staged import INSTANT, install_ledger, open_stage
from tests.rescind.sagas import event_name, eventually, until
from tests.rescind.toy_world import World
from tests.support.app import ConnectApp

pytestmark = pytest.mark.ci

PAGER, RARELY = Pager(), Sweeping(every=timedelta(days=3650), grace=INSTANT)


@pytest.fixture(scope="module")
def own_dsn(stack_environment: dict[str, str]) -> str:
    """A separate ledger, because a sweeper also reports other namespaces that have no sweeper."""
    return install_ledger(stack_environment)[1]


@pytest.fixture(scope="module")
async def client(connect_app: ConnectApp, own_dsn: str) -> Client:
    return await connect_app(own_namespace="schedule", ledger=own_dsn, alerts=[BrokenChannel(), PAGER])


@pytest.fixture
async def schedule(client: Client, task_queue: str) -> AsyncIterator[ScheduleHandle]:
    """A schedule that three workers have created at once."""
    await asyncio.gather(*(keep_sweeping(client, RARELY) for _ in range(3)))
    async with client_with_sweeper(client):
        yield client.get_schedule_handle(SWEEP_ID)


async def test_changed_settings_update_the_schedule_and_keep_its_pause(
    client: Client, schedule: ScheduleHandle
) -> None:
    await schedule.pause(note="not now")

    await keep_sweeping(client, RARELY.model_copy(update={"every": timedelta(days=20)}))

    found = (await schedule.describe()).schedule
    assert (found.spec.intervals[0].every, found.state.paused) == (timedelta(days=20), True)
    assert found.policy.overlap is ScheduleOverlapPolicy.SKIP


@pytest.mark.usefixtures("schedule")
async def test_finding_is_alerted_once_and_then_resolved(client: Client, own_dsn: str, world: World) -> None:
    """A broken channel holds up no other. Temporal keeps the sweep count, by which a restored backup is noticed."""
    async with open_stage(client, own_dsn, world) as stage:
        saga = await stage.add("applied", "sealed", "gone")
        await trigger_sweep(client)
        assert await client.get_workflow_handle("rescind-ask-sealed-and-gone").result() == ["broken"]
        repeated = await trigger_sweep(client)
        assert (len(repeated.questions), repeated.ask, repeated.alerts) == (1, None, {})
        await until(lambda: recall_incidents(client, Pace()))

        await stage.ledger.promote(saga.id)
        last = await trigger_sweep(client)
        await eventually(lambda: len(PAGER.alerts) == 2)
        assert await recall_incidents(client, Pace()) == {}

    assert [(alert.number, saga.name in alert.text) for alert in PAGER.alerts] == [(1, True), (0, False)]
    assert await fetch_sweep_count(client) == last.looks == repeated.looks + 1
    events = client.get_workflow_handle(await _get_last_sweep(client)).fetch_history_events()
    [scheduled] = [
        event.activity_task_scheduled_event_attributes
        async for event in events
        if event_name(event) == "activity_task_scheduled"
    ]
    assert (await client.data_converter.decode(scheduled.input.payloads))[0]["looks"] == repeated.looks


async def test_new_finding_is_sent_while_another_channel_retries_the_last_alert(
    connect_app: ConnectApp, stack_environment: dict[str, str], world: World
) -> None:
    dsn, pager = install_ledger(stack_environment)[1], Pager()
    client = await connect_app(own_namespace="busy", ledger=dsn, alerts=[SlowChannel(), pager])
    await keep_sweeping(client, RARELY)
    async with (
        Worker(client, task_queue="busy"),
        client_with_sweeper(client),
        open_stage(client, dsn, world) as stage,
    ):
        for total in (1, 2):
            await stage.add("applied", "sealed", "gone")
            await trigger_sweep(client)
            await eventually(lambda total=total: len(pager.alerts) == total)
    assert [alert.total for alert in pager.alerts] == [1, 2]


async def _get_last_sweep(client: Client) -> str:
    return (await client.get_schedule_handle(SWEEP_ID).describe()).info.recent_actions[-1].action.workflow_id


@pytest.mark.release  # the server takes up to a minute to delete a run
@pytest.mark.usefixtures("schedule")
async def test_idle_sweep_is_deleted_by_the_next(client: Client) -> None:
    idle = (await trigger_sweep(client)).quiet

    await trigger_sweep(client)

    async def is_deleted() -> bool:
        return await describe_workflow_or_none(client, idle.workflow_id, idle.run_id) is None

    await until(is_deleted, within=200)
