"""A stall names the saga that waits, ends with its progress, and reveals no sensitive value."""

import asyncio
import json
import sys
import uuid
from contextlib import suppress
from dataclasses import replace
from typing import Any

import httpx
import pytest
from temporalio import activity
from temporalio.common import RetryPolicy

from rescind import Call, Receipt, Restoration, RollbackIncomplete, Saga, Sensitive, Tool, undoable
from rescind._core.worker._workflow_status import describe_workflow
from rescind.cli import Server
from rescind.cli._watch import poll_progress
from rescind.evidence import NothingHappened
from rescind.ledger import Ledger, SagaStatus, install
from rescind.recovery import Sweeping
from tests.rescind.adapters.steps.app import BODIES, SECOND, App, RunBody, call, get_outcome, in_saga, pause
from tests.rescind.cli.test_status import Case, Views
from tests.rescind.console.site import Inbox
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Handle, until
from tests.rescind.toy_world import MAKE_DEDUPLICATED, MAKE_THING, TELL_WORLD, WORLDS, MakeThing, Thing
from tests.support.application import LEDGER_LOGIN
from tests.support.databases import create_database

pytestmark = [pytest.mark.release, pytest.mark.timeout(200)]

IBAN = "DE89370400440532013000"
RECOVERED = set[str]()
FOREVER = RetryPolicy(initial_interval=SECOND, maximum_interval=2 * SECOND)


@activity.defn
async def poll_provider(name: str) -> None:
    raise ConnectionError(f"no answer about {name}")


@activity.defn
async def hold_seat(name: Sensitive[str]) -> None:
    if name != IBAN and name not in RECOVERED:
        raise ConnectionError("the provider is down")


@activity.defn
async def free_seat(name: Sensitive[str]) -> None:
    pass


undoable(hold_seat, undo=free_seat, idempotent=True)


@activity.defn
async def make_later(_call: Call[MakeThing]) -> Thing:
    raise NothingHappened("come back later", retry_after=300)


@activity.defn
async def unmake_later(_receipt: Receipt[MakeThing, Thing]) -> Restoration:
    return Restoration.exact()


MAKE_LATER = Tool(
    name="toy.make_later",
    description="Make a thing at a provider that asks for a delay longer than the test.",
    forward=make_later,
    compensate=unmake_later,
    is_reversible=True,
    quick=True,
    timeout=4 * SECOND,
    undo_timeout=4 * SECOND,
)


class StallCase(Case):
    """A case that shares one sweep with the others."""

    barrier: asyncio.Barrier

    def thing(self, name: str) -> MakeThing:
        return MakeThing(world=self.world.name, name=name)

    async def show(self, key: str = "") -> dict[str, Any]:
        code, out, _ = await self.views.run("show", self.handle.id + (key and f"~{key}"), "--json")
        return json.loads(out) if code == 0 else {"status": None, "waits": [], "steps": []}

    async def wait_for_failure(self, key: str = "") -> None:
        async def has_failed() -> bool:
            await asyncio.sleep(1)
            return any(wait["last_error"] for wait in (await self.show(key))["waits"])

        await until(has_failed, within=60)

    async def sweep(self) -> None:
        if await self.barrier.wait() == 0:
            await asyncio.sleep(2)
            await look_once(self.views.app.client, "once", Sweeping(no_progress_after=2 * SECOND))
        await self.barrier.wait()

    async def is_listed_as_stalled(self) -> bool:
        stalls = await self.views.ledger.list_stalls()
        is_listed = any(self.handle.id in stall.saga for stall in stalls)
        assert is_listed is ((await self.show())["status"] == SagaStatus.STALLED)
        return bool(is_listed)


async def start_keyed(case: StallCase, work: Any) -> Handle:
    """Start a saga that waits for the work, beside one that waits for a signal."""

    async def run(key: str) -> None:
        async with Saga(key=key) as saga:
            await saga.step(MAKE_THING, case.thing(key))
            await (work(saga) if key == "sick" else pause())

    async def body() -> None:
        await asyncio.gather(run("healthy"), run("sick"))

    case.handle = await case.views.app.start(body)
    await case.wait_for_failure("sick")
    await case.sweep()
    assert (await case.show("sick"))["status"] == SagaStatus.STALLED
    return case.handle


async def step_with_own_id_stalls_only_its_saga(case: StallCase) -> None:
    await start_keyed(case, lambda _: call(hold_seat, "seat", activity_id="own", retry_policy=FOREVER))
    healthy = await case.show("healthy")
    assert (healthy["status"], healthy["waits"]) == (SagaStatus.RUNNING, [])


async def child_stalls_only_its_saga(case: StallCase) -> None:
    BODIES[child := str(uuid.uuid4())] = in_saga(lambda: call(hold_seat, "seat", retry_policy=FOREVER))
    await start_keyed(case, lambda saga: saga.child(RunBody.run, None, id=child))
    healthy = await case.show("healthy")
    assert (healthy["status"], healthy["waits"]) == (SagaStatus.RUNNING, [])


async def plain_activity_stalls_keyed_saga(case: StallCase) -> None:
    await start_keyed(case, lambda _: call(poll_provider, "seat", retry_policy=FOREVER))


async def work_after_seal_is_no_stall(case: StallCase) -> None:
    async def body() -> None:
        await in_saga(lambda: call(hold_seat, IBAN))()
        await call(poll_provider, "seat", retry_policy=FOREVER)

    async def is_retrying() -> bool:
        pending = (await case.handle.describe()).raw_description.pending_activities
        return any(each.attempt > 1 for each in pending)

    case.handle = await case.views.app.start(body)
    await until(is_retrying, within=60)
    await case.sweep()
    assert (await case.show())["status"] == SagaStatus.DONE


async def stall_and_recover(case: StallCase, *later: Any) -> None:
    await case.start(lambda: call(hold_seat, case.world.name, retry_policy=FOREVER), *later)
    await case.wait_for_failure()
    await case.sweep()
    assert await case.is_listed_as_stalled()
    RECOVERED.add(case.world.name)


async def stall_ends_with_success(case: StallCase) -> None:
    await stall_and_recover(case)
    await case.handle.result()
    assert not await case.is_listed_as_stalled()


async def stall_ends_before_approval(case: StallCase) -> None:
    async def is_asking() -> bool:
        await asyncio.sleep(1)
        return bool((await case.show())["status"] == SagaStatus.WAITS_FOR_APPROVAL)

    await stall_and_recover(case, (TELL_WORLD, "a"))
    await until(is_asking, within=30)
    assert not await case.is_listed_as_stalled()


async def quick_step_in_long_backoff_is_stalled(case: StallCase) -> None:
    await case.start((MAKE_LATER, "a"))
    await case.wait_for_failure()
    await case.sweep()
    assert await case.is_listed_as_stalled()


async def watch_masks_error_of_plain_activity(case: StallCase) -> None:
    await case.start(lambda: call(hold_seat, IBAN), lambda: call(poll_provider, IBAN, retry_policy=FOREVER))
    await case.wait_for_failure()
    await case.sweep()
    server = Server(case.views.app.client, "the test server")
    for dsn in (case.views.app.dsn, None):
        run = await describe_workflow(server.client, case.handle.id, None)
        (wait,) = (await poll_progress(replace(server, ledger=dsn), case.handle, run)).waits
        assert (IBAN in wait.text, "no answer about" in wait.text) == (False, dsn is not None)


async def show_gives_error_of_last_retry(case: StallCase) -> None:
    case.world.plan["unmake a"] = ["conflict", "refuse"]
    await case.finish((MAKE_DEDUPLICATED, "a"), fail=True)
    await case.sweep()
    await case.run("retry", "make_deduplicated#1", code=3)
    assert "too late" in (await case.show())["steps"][0]["error"]


async def get_stuck_in_open_saga(case: StallCase) -> None:
    async def body() -> None:
        async with Saga() as saga:
            await saga.step(MAKE_THING, case.thing("a"))
            mark = saga.mark()
            await saga.step(MAKE_THING, case.thing("b"))
            try:
                await saga.undo_to(mark)
            except RollbackIncomplete:
                await pause()
            await saga.commit()

    case.world.plan["unmake b"] = ["conflict"]
    case.handle = await case.views.app.start(body)
    await case.handle.execute_update(RunBody.wait_until_paused)
    await case.sweep()
    assert await case.is_listed_as_stalled()


async def retry_leaves_saga_open(case: StallCase) -> None:
    await get_stuck_in_open_saga(case)
    await case.run("retry", "make_thing#2")
    assert ((await case.show())["status"], list(case.world.things)) == (SagaStatus.RUNNING, ["a"])
    await case.handle.signal(RunBody.resume)
    assert await get_outcome(case.handle) == "SagaUndone"
    assert ((await case.show())["status"], list(case.world.things)) == (SagaStatus.UNDONE, [])


async def waiver_in_open_saga_leaves_only_that_step(case: StallCase) -> None:
    await get_stuck_in_open_saga(case)
    await case.run("waive", "make_thing#2", "--note", "wanted")
    await case.handle.signal(RunBody.resume)
    assert await get_outcome(case.handle) == "UndoIncomplete"
    assert ((await case.show())["status"], list(case.world.things)) == (SagaStatus.NOT_CLEAN, ["b"])


async def terminated_saga_with_only_a_stuck_step_needs_a_person(case: StallCase) -> None:
    async def body() -> None:
        async with Saga() as saga:
            mark = saga.mark()
            await saga.step(MAKE_THING, case.thing("a"))
            with suppress(RollbackIncomplete):
                await saga.undo_to(mark)
            await pause()

    async def needs_a_person() -> bool:
        await asyncio.sleep(1)
        return bool((await case.show())["status"] == SagaStatus.NEEDS_A_PERSON)

    case.world.plan["unmake a"] = ["conflict"] * 9
    case.handle = await case.views.app.start(body)
    await case.handle.execute_update(RunBody.wait_until_paused)
    await case.handle.terminate()
    await case.sweep()
    await until(needs_a_person, within=60)


CASES = (
    step_with_own_id_stalls_only_its_saga,
    child_stalls_only_its_saga,
    plain_activity_stalls_keyed_saga,
    work_after_seal_is_no_stall,
    stall_ends_with_success,
    stall_ends_before_approval,
    quick_step_in_long_backoff_is_stalled,
    watch_masks_error_of_plain_activity,
    show_gives_error_of_last_retry,
    retry_leaves_saga_open,
    waiver_in_open_saga_leaves_only_that_step,
    terminated_saga_with_only_a_stuck_step_needs_a_person,
)


async def test_stalls_are_true_in_every_case(
    stack_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, barrier = stack_environment["TEMPORAL_ADDRESS"], asyncio.Barrier(len(CASES))
    app = App(address, await new_namespace(address, "stalls"), dsn)
    tools = [MAKE_THING, MAKE_DEDUPLICATED, MAKE_LATER, TELL_WORLD]
    activities = [poll_provider, hold_seat, free_seat]
    monkeypatch.setattr("rescind.cli._watch._LEDGER_TIMEOUT_SECONDS", 60)  # after it, `watch` omits the error
    async with (
        app.serve(*activities, tools=tools, cache=100, operations=True, quick_steps=True),
        Ledger(dsn, connections=4) as ledger,
        httpx.AsyncClient() as web,
    ):
        views = Views(app, ledger, web, Inbox())
        monkeypatch.setattr(sys, "stdout", views.out)
        monkeypatch.setattr(sys, "stderr", views.err)
        with views.threads:
            async with asyncio.TaskGroup() as group:
                for run in CASES:
                    world = WORLDS[name := str(uuid.uuid4())]
                    world.name = name
                    case = StallCase(views, world)
                    case.barrier = barrier
                    group.create_task(run(case))
