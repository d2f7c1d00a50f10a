"""An undo that does not wait for its last look leaves it to a workflow in the background.

The provider's delay is an hour here, so a saga that waited would never end. `take_look` moves the look's times.
"""

import asyncio
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta

import pytest
from temporalio import activity
from temporalio.api.enums.v1 import EventType
from temporalio.exceptions import ApplicationError

from rescind import Saga, idempotency_key, undoable
from rescind._core._timings import TIMINGS
from rescind._core.protocol._system_workflows import LastLookInput
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from tests.rescind.adapters.steps.app import call, call_locally, get_outcome
from tests.rescind.sagas import until

HOUR = timedelta(hours=1)
ALERT = ["late-effect/create#1"]


@pytest.fixture(autouse=True)
def notices(monkeypatch):
    keys = []

    async def keep_notice(_runtime, _step, text):
        keys.append(text.key)

    monkeypatch.setattr("rescind._core.worker.coordination._step_notices._send", keep_notice)
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", HOUR.total_seconds())
    return keys


class Cloud:
    """Neither lists nor deletes a machine while it `lags`. With `reuses`, a second call for a name gets its machine."""

    def __init__(self, *, by_key=True, has_ids=True, reuses=False, holds_retry=False):
        self.has_ids, self.reuses, self.holds_retry = has_ids, reuses, holds_retry
        self.machines, self.lags, self.is_down = [], True, False
        self.is_held, self.is_released = asyncio.Event(), asyncio.Event()
        undoable(
            Cloud.create,
            undo=Cloud.delete,
            undo_args=lambda _, machine: [machine],
            lookup=self.find_by_key if by_key else self.find_by_name,
            lookup_by_key=by_key,
            creates=not by_key,
            idempotent=True,
            undoes_remainder=True,
        )

    @activity.defn
    async def create(self, name: str) -> str:
        if self.holds_retry and self.machines:
            self.is_held.set()
            await self.is_released.wait()
        if self.reuses and (existing := self._find(name)):
            return existing
        machine = f"i-0a1b2c3d4e5f{len(self.machines)}" if self.has_ids else name
        self.machines.append((machine, name, idempotency_key()))
        return machine

    @activity.defn
    async def delete(self, machine: str) -> None:
        if not self.lags:
            self.machines = [each for each in self.machines if each[0] != machine]

    async def find_by_key(self) -> str | None:
        return await self.find_by_name(idempotency_key())

    async def find_by_name(self, name: str) -> str | None:
        if self.is_down:
            raise ConnectionError("down")
        return None if self.lags else self._find(name)

    def _find(self, word):
        return next((each[0] for each in self.machines if word in each), None)


def provision(*, undo="savepoint", then=None):
    """Return a saga that undoes the machine `web`, creates the machine `then`, and commits."""

    async def run():
        async with Saga() as saga:
            if undo in ("savepoint", "quick savepoint"):
                with suppress(ApplicationError):
                    async with saga.savepoint():
                        await (call if undo == "savepoint" else call_locally)("create", "web")
                        raise ApplicationError("no address is left")
            elif undo == "saga.undo":
                await (step := call("create", "web"))
                await saga.undo(step)
            else:
                await call("delete", await call("create", "web"))
            if then:
                await call("create", then)
            await saga.commit()
        return "committed"

    return run


def get_look_id(handle):
    return f"rescind-last-look/{handle.id}/{handle.first_execution_run_id}/create#1"


async def take_look(app, handle, *, overdue_in=-HOUR):
    """Replace the saga's waiting look with one that is due, and return its handle."""
    waiting = app.client.get_workflow_handle(get_look_id(handle))
    started = (await waiting.fetch_history()).events[0].workflow_execution_started_event_attributes
    await waiting.terminate()
    [params] = await app.client.data_converter.decode(started.input.payloads, [LastLookInput])
    now = datetime.now(UTC)
    assert params.overdue_at >= params.due_at > now + HOUR / 2
    due = params.model_copy(update={"due_at": now, "overdue_at": now + overdue_in})
    return await app.client.start_workflow(
        started.workflow_type.name, due, id=waiting.id, task_queue=started.task_queue.name
    )


async def until_repeated(look):
    """Wait until the look has run its activity, and waits to run it again."""

    async def has_timer():
        kinds = [event.event_type for event in (await look.fetch_history()).events]
        done = EventType.EVENT_TYPE_ACTIVITY_TASK_COMPLETED
        return done in kinds and EventType.EVENT_TYPE_TIMER_STARTED in kinds[kinds.index(done) :]

    await until(has_timer)


@pytest.fixture
async def run_saga(app):
    """Return a function that starts a worker and runs a saga to its commit, after which the cloud stops lagging."""
    async with AsyncExitStack() as stack:

        async def run(cloud, **options):
            await stack.enter_async_context(
                app.serve(cloud.create, cloud.delete, operations=True, quick_steps=True)
            )
            handle = await app.start(provision(**options))
            assert await get_outcome(handle) == "committed"
            cloud.lags = False
            return handle

        yield run


@pytest.mark.parametrize(
    ("undo", "by_key"),
    [
        ("savepoint", True),
        ("savepoint", False),
        ("quick savepoint", True),
        ("saga.undo", True),
        ("own call", True),
    ],
)
async def test_effect_that_shows_after_the_commit_alerts(app, run_saga, notices, undo, by_key):
    handle = await run_saga(Cloud(by_key=by_key), undo=undo)
    await (await take_look(app, handle)).result()

    assert notices == ALERT


@pytest.mark.parametrize(
    ("options", "is_deleted", "expected"),
    [
        pytest.param({}, True, [], id="a new machine replaces it"),
        pytest.param({"by_key": False}, True, [], id="a new machine takes its name"),
        pytest.param({"reuses": True}, False, [], id="the step gets it by key"),
        pytest.param({"reuses": True, "by_key": False}, False, [], id="the step gets it by ID"),
        pytest.param({"reuses": True, "has_ids": False}, False, [], id="the step gets it by name"),
        pytest.param({}, False, ALERT, id="it remains beside a new machine"),
    ],
)
async def test_machine_of_a_later_step_is_left_in_peace(
    app, run_saga, notices, options, is_deleted, expected
):
    cloud = Cloud(**options)
    handle = await run_saga(cloud, then="web")
    if is_deleted:
        del cloud.machines[0]
    machines = list(cloud.machines)
    await (await take_look(app, handle)).result()

    assert (notices, cloud.machines) == (expected, machines)


async def test_lookup_by_name_without_an_id_gets_no_look(app, run_saga):
    handle = await run_saga(Cloud(by_key=False, has_ids=False))

    assert await describe_workflow_or_none(app.client, get_look_id(handle)) is None


async def test_effect_that_showed_before_its_undo_gets_no_look(app, run_saga):
    cloud = Cloud()
    cloud.lags = False
    handle = await run_saga(cloud)

    assert await describe_workflow_or_none(app.client, get_look_id(handle)) is None


async def test_provider_gets_its_time_to_finish_the_undo(app, run_saga, notices):
    look = await take_look(app, await run_saga(Cloud()), overdue_in=HOUR)
    await until_repeated(look)
    await look.terminate()

    assert notices == []


async def test_look_outlasts_an_outage_of_the_lookup(app, run_saga, notices, monkeypatch):
    monkeypatch.setattr(TIMINGS, "lookup_retry_seconds", 2 * HOUR.total_seconds())
    handle = await run_saga(cloud := Cloud())
    cloud.is_down = True
    look = await take_look(app, handle)
    await until_repeated(look)
    cloud.is_down = False
    await look.result()

    assert notices == ALERT


async def test_lookup_that_never_works_again_alerts_nobody(app, run_saga, notices):
    handle = await run_saga(cloud := Cloud())
    cloud.is_down = True
    await (await take_look(app, handle)).result()

    assert notices == []


async def test_look_waits_for_a_later_call_that_may_return_the_machine(app, notices, monkeypatch):
    monkeypatch.setattr(TIMINGS, "lookup_retry_seconds", 2 * HOUR.total_seconds())
    cloud = Cloud(reuses=True, holds_retry=True)
    async with app.serve(cloud.create, cloud.delete, operations=True):
        handle = await app.start(provision(then="web"))
        await cloud.is_held.wait()
        cloud.lags = False
        look = await take_look(app, handle)
        await until_repeated(look)
        cloud.is_released.set()
        await asyncio.gather(handle.result(), look.result())

    assert notices == []
