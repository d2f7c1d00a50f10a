"""The sweeper leaves a saga alone that is starting or has committed, and takes no other call for a step."""

import asyncio
from functools import partial

import pytest
from temporalio import workflow

from rescind import SagaState
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.protocol._locks import OnceResult
from rescind._core.protocol._system_workflows import undo_id
from rescind._core.reports._history_steps import read_steps_from_history
from rescind._core.reports._wait_reader import fetch_waits
from rescind._core.reports._waits import WaitKind
from rescind._core.saga import _interceptor
from rescind._core.temporal_reads._saga_history import read_saga_history
from rescind._core.temporal_reads._workflow_status import is_saga_forgotten
from rescind._core.worker.coordination import _lock_activities
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.conftest import get_saga
from tests.rescind.saga import scripted
from tests.rescind.saga.scripted import COMMIT, FINAL_COMMIT, WAIT, WORKER, catch, saga, start, step
from tests.rescind.sagas import until
from tests.rescind.toy_world import TOOLS
from tests.support.app import define_client

pytestmark = pytest.mark.ci

client = define_client(TOOLS, own_namespace="healthy")
task_queue = define_task_queue(**WORKER)


async def wait_for_event(handle, text):
    async for event in handle.fetch_history_events(wait_new_event=True):
        if event.event_id > 1 and text in str(event):
            return event
    pytest.fail(f"no event has {text}")


def set_activity_id(monkeypatch, function, activity_id):
    """Give an ID to the script's calls. Rescind's own calls override it."""
    monkeypatch.setattr(workflow, function, partial(getattr(workflow, function), activity_id=activity_id))


async def test_failed_activity_of_a_child_does_not_hide_a_final_commit(sagas, world, look, monkeypatch):
    async def fail(*_):
        raise ConnectionError

    async def has_ended():
        return (await sagas.view(handle)).state in (SagaState.COMMITTED, SagaState.CLOSED)

    # Concurrent steps have consecutive event IDs, so that one of them has the ID of the root's seal.
    world.plan["make x"] = ["refuse"] * 25
    child = saga(["gather", *[catch(step("x"))] * 25], COMMIT)
    with monkeypatch.context() as patch:
        patch.setattr("rescind._core.worker.internal._saga_activities.seal_saga", fail)
        handle = await start(sagas, world, saga(step("a"), ["child", child], FINAL_COMMIT))
        seal = await wait_for_event(handle, "rescind.seal")
        await handle.terminate()
    started = await wait_for_event(handle, "child_workflow_execution_started")
    child_id = started.child_workflow_execution_started_event_attributes.workflow_execution.workflow_id
    events = (await sagas.client.get_workflow_handle(child_id).fetch_history()).events
    assert seal.event_id in [each.activity_task_failed_event_attributes.scheduled_event_id for each in events]
    await look()
    await until(has_ended)
    assert list(world.things) == ["a"]


@pytest.mark.parametrize(
    ("call", "activity_id"),
    [("log", "a#1"), *(("log_locally", name) for name in ("order#42", "order#42-ship", "a#1", "a#1/undo"))],
)
async def test_report_names_a_call_whatever_its_id(sagas, world, look, monkeypatch, call, activity_id):
    set_activity_id(monkeypatch, "start_activity" if call == "log" else "execute_local_activity", activity_id)
    handle = await start(sagas, world, saga(step("a"), [call, "ship"], WAIT))
    await wait_for_event(handle, "log_scripted_line")
    await handle.terminate()
    assert [each.report.state for each in await read_steps_from_history(handle)] == ["applied"]
    without_worker = await read_saga_history(sagas.client, get_saga(handle), None, None)
    await look()
    await sagas.client.get_workflow_handle(undo_id(get_saga(handle))).result()
    report = build_report_from_ledger(await sagas.view(handle))
    assert report.beside == without_worker.untracked_calls == ["log_scripted_line"]


@pytest.mark.parametrize("activity_id", ["order-42", "order#42/undo"])
async def test_step_is_recognized_whatever_its_id(sagas, world, monkeypatch, activity_id):
    set_activity_id(monkeypatch, "start_activity", activity_id)
    handle = await start(sagas, world, saga(["call", "a"], ["log_locally", "ship"], COMMIT))
    await handle.result()
    assert [each.report.state for each in await read_steps_from_history(handle)] == ["applied"]
    history = await read_saga_history(sagas.client, get_saga(handle), None, None)
    assert history.untracked_calls == ["log_scripted_line"]


@pytest.mark.parametrize("activity_id", ["order#42", "eu~order#42"])
async def test_waiting_call_is_shown_as_an_activity_whatever_its_id(sagas, world, monkeypatch, activity_id):
    async def list_waits():
        waits = await fetch_waits(sagas.client, f"{get_saga(handle)}~k")
        return [(wait.kind, wait.step) for wait in waits if wait.activity]

    set_activity_id(monkeypatch, "execute_activity", activity_id)
    handle = await start(sagas, world, saga(["unserved"], key="k"))
    await until(list_waits)
    assert await list_waits() == [(WaitKind.ACTIVITY, None)]
    await handle.terminate()


@pytest.mark.parametrize("case", ["admitted", "refused"])
async def test_sweep_during_the_check_for_once_closes_only_a_refused_saga(
    sagas, world, look, monkeypatch, case
):
    has_row, was_swept, check = asyncio.Event(), asyncio.Event(), _lock_activities._check_once

    async def check_slowly(*args):
        result = await check(*args)
        has_row.set()
        await was_swept.wait()
        return OnceResult(sagas=["earlier"]) if case == "refused" else result

    monkeypatch.setattr(_lock_activities, "_check_once", check_slowly)
    script = catch(saga(step("a"), COMMIT, key="k", once=True)), ["log", "done"], WAIT
    handle = await start(sagas, world, *script)
    await has_row.wait()
    is_denied = await is_saga_forgotten(sagas.client, f"{get_saga(handle)}~k")
    await look()
    was_swept.set()
    await wait_for_event(handle, "log_scripted_line")
    await look()
    state = (await sagas.ledger.show(f"{await sagas.saga_id(handle)}~k")).state
    expected = (SagaState.CLOSED, ["SagaRefused"]) if case == "refused" else (SagaState.COMMITTED, [])
    assert (state, await scripted.finish(handle)) == expected
    assert is_denied is False


async def test_inherited_saga_is_owned_before_the_run_method_starts(sagas, world, look, monkeypatch):
    run, is_waiting = _interceptor.run_with_inherited_saga, []

    async def wait_first(method):
        """Like an application's interceptor that loads its settings."""
        if workflow.info().continued_run_id:
            is_waiting.append(True)
            await workflow.instance().interpreter.wait()
        return await run(method)

    async def has_continued():
        return bool(is_waiting)

    monkeypatch.setattr(_interceptor, "run_with_inherited_saga", wait_first)
    handle = await start(sagas, world, saga(step("a"), ["continue_as_new", saga(COMMIT, key="k")], key="k"))
    await until(has_continued)
    assert not await is_saga_forgotten(sagas.client, f"{get_saga(handle)}~k")
    await look()
    assert (await scripted.finish(handle), list(world.things)) == ([], ["a"])
