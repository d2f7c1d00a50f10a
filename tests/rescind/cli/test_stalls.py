"""A stall names the saga that waits, ends with its progress, and reveals no sensitive value."""

import asyncio
import json
import uuid
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from temporalio.common import RetryPolicy

from rescind import RollbackIncomplete, Saga
from rescind._core.protocol._status import SagaStatus
from rescind._core.temporal_reads._workflow_status import describe_workflow
from rescind.cli import Server
from rescind.cli._watch import poll_progress
from tests.rescind.adapters.steps.app import BODIES, SECOND, RunBody, call, get_outcome, in_saga, pause
from tests.rescind.cli.views import IBAN, RECOVERED, Case, case, hold_seat, poll_provider, views
from tests.rescind.sagas import Handle, until
from tests.rescind.toy_world import MAKE_DEDUPLICATED, MAKE_THING, TELL_WORLD

__all__ = ["case", "views"]

pytestmark = pytest.mark.release

FOREVER = RetryPolicy(initial_interval=SECOND, maximum_interval=2 * SECOND)


@pytest.fixture(scope="module")
def quick_steps() -> bool:
    return True


async def show(case: Case, key: str = "") -> dict[str, Any]:
    result = await case.views.run("show", case.handle.id + (key and f"~{key}"), "--json")
    return json.loads(result.out) if result.code == 0 else {"status": None, "waits": [], "steps": []}


async def wait_for_status(case: Case, status: SagaStatus) -> None:
    async def has_status() -> bool:
        return bool((await show(case))["status"] == status)

    await until(has_status)


async def wait_for_failure(case: Case, key: str = "") -> None:
    async def has_failed() -> bool:
        return any(wait["last_error"] for wait in (await show(case, key))["waits"])

    await until(has_failed)


async def sweep(case: Case) -> None:
    """Sweep with a limit that every wait has already exceeded."""
    await case.views.sweep(no_progress_after=SECOND / 1000)


async def is_listed_as_stalled(case: Case) -> bool:
    is_listed = any(case.handle.id in stall.saga for stall in await case.views.ledger.list_stalls())
    assert is_listed is ((await show(case))["status"] == SagaStatus.STALLED)
    return is_listed


async def start_keyed(case: Case, work: Any) -> Handle:
    """Start a saga that waits for the work, beside one that waits for a signal."""

    async def run(key: str) -> None:
        async with Saga(key=key) as saga:
            await saga.step(MAKE_THING, case.thing(key))
            await (work(saga) if key == "sick" else pause())

    async def body() -> None:
        await asyncio.gather(run("healthy"), run("sick"))

    case.handle = await case.views.app.start(body)
    await case.handle.execute_update(RunBody.wait_until_paused)
    await wait_for_failure(case, "sick")
    await sweep(case)
    assert (await show(case, "sick"))["status"] == SagaStatus.STALLED
    return case.handle


async def test_step_with_own_id_stalls_only_its_saga(case: Case) -> None:
    await start_keyed(case, lambda _: call(hold_seat, "seat", activity_id="own", retry_policy=FOREVER))
    healthy = await show(case, "healthy")
    assert (healthy["status"], healthy["waits"]) == (SagaStatus.RUNNING, [])


async def test_child_stalls_only_its_saga(case: Case) -> None:
    BODIES[child := str(uuid.uuid4())] = in_saga(lambda: call(hold_seat, "seat", retry_policy=FOREVER))
    await start_keyed(case, lambda saga: saga.child(RunBody.run, None, id=child))
    healthy = await show(case, "healthy")
    assert (healthy["status"], healthy["waits"]) == (SagaStatus.RUNNING, [])


async def test_plain_activity_stalls_keyed_saga(case: Case) -> None:
    await start_keyed(case, lambda _: call(poll_provider, "seat", retry_policy=FOREVER))


async def test_work_after_seal_is_no_stall(case: Case) -> None:
    async def body() -> None:
        await in_saga(lambda: call(hold_seat, IBAN))()
        await call(poll_provider, "seat", retry_policy=FOREVER)

    async def is_retrying() -> bool:
        pending = (await case.handle.describe()).raw_description.pending_activities
        return any(each.attempt > 1 for each in pending)

    case.handle = await case.views.app.start(body)
    await until(is_retrying, within=60)
    await sweep(case)
    assert (await show(case))["status"] == SagaStatus.DONE


async def stall_and_recover(case: Case, *later: Any) -> None:
    await case.start(lambda: call(hold_seat, case.world.name, retry_policy=FOREVER), *later)
    await wait_for_failure(case)
    await sweep(case)
    assert await is_listed_as_stalled(case)
    RECOVERED.add(case.world.name)


async def test_stall_ends_with_success(case: Case) -> None:
    await stall_and_recover(case)
    await case.handle.result()
    assert not await is_listed_as_stalled(case)


async def test_stall_ends_before_approval(case: Case) -> None:
    await stall_and_recover(case, (TELL_WORLD, "a"))
    await wait_for_status(case, SagaStatus.WAITS_FOR_APPROVAL)
    assert not await is_listed_as_stalled(case)


async def test_quick_step_in_long_backoff_is_stalled(case: Case) -> None:
    case.world.plan["make a"] = ["later"] * 9
    await case.start((MAKE_THING, "a"))
    await wait_for_failure(case)
    await sweep(case)
    assert await is_listed_as_stalled(case)


async def test_watch_masks_error_of_plain_activity(case: Case) -> None:
    await case.start(lambda: call(hold_seat, IBAN), lambda: call(poll_provider, IBAN, retry_policy=FOREVER))
    await wait_for_failure(case)
    await sweep(case)
    server = Server(case.views.app.client, "the test server")
    for dsn in (case.views.app.dsn, None):
        run = await describe_workflow(server.client, case.handle.id, None)
        (wait,) = (await poll_progress(replace(server, ledger=dsn), case.handle, run)).waits
        assert (IBAN in wait.text, "no answer about" in wait.text) == (False, dsn is not None)


async def test_show_gives_error_of_last_retry(case: Case) -> None:
    case.world.plan["unmake a"] = ["conflict", "refuse"]
    await case.finish((MAKE_DEDUPLICATED, "a"), fail=True)
    await case.run("retry", "make_deduplicated#1", code=3)
    assert "too late" in (await show(case))["steps"][0]["error"]


async def get_stuck_in_open_saga(case: Case) -> None:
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
    await sweep(case)
    assert await is_listed_as_stalled(case)


async def test_retry_leaves_saga_open(case: Case) -> None:
    await get_stuck_in_open_saga(case)
    await case.run("retry", "make_thing#2")
    assert ((await show(case))["status"], list(case.world.things)) == (SagaStatus.RUNNING, ["a"])
    await case.handle.signal(RunBody.resume)
    assert await get_outcome(case.handle) == "SagaUndone"
    assert ((await show(case))["status"], list(case.world.things)) == (SagaStatus.UNDONE, [])


async def test_waiver_in_open_saga_leaves_only_that_step(case: Case) -> None:
    await get_stuck_in_open_saga(case)
    await case.run("waive", "make_thing#2", "--note", "wanted")
    await case.handle.signal(RunBody.resume)
    assert await get_outcome(case.handle) == "UndoIncomplete"
    assert ((await show(case))["status"], list(case.world.things)) == (SagaStatus.NOT_CLEAN, ["b"])


async def test_terminated_saga_with_only_a_stuck_step_needs_a_person(case: Case) -> None:
    async def body() -> None:
        async with Saga() as saga:
            mark = saga.mark()
            await saga.step(MAKE_THING, case.thing("a"))
            with suppress(RollbackIncomplete):
                await saga.undo_to(mark)
            await pause()

    case.world.plan["unmake a"] = ["conflict"] * 9
    case.handle = await case.views.app.start(body)
    await case.handle.execute_update(RunBody.wait_until_paused)
    await case.handle.terminate()
    await sweep(case)
    await wait_for_status(case, SagaStatus.NEEDS_A_PERSON)
