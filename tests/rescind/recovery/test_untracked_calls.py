"""A rollback names the calls that have no undo in every view, and alerts about the saga unless its block caused it.

`test_passed_calls.py` has the alerts for a block's own rollback.
"""

from datetime import timedelta

import pytest

from rescind import get_saga_report
from rescind._core._timings import TIMINGS
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.protocol._payloads import Notice
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE, undo_id
from rescind._core.recovery._preview_workflow import PREVIEW_UNDO_WORKFLOW, PreviewUndoInput, SagaUndoPreview
from rescind.reconciliation import Alert, Severity
from tests.rescind.alerts.notices import Channel
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.conftest import Look, Undo, get_saga
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    ROLLBACK,
    WAIT,
    WORKER,
    catch_up,
    finish,
    get_outcome,
    saga,
    start,
)
from tests.rescind.sagas import Handle, Sagas, eventually, until, until_called
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client

pytestmark = pytest.mark.ci

CHANNEL = Channel()


client = define_client(TOOLS, own_namespace="untracked", alerts=[CHANNEL])
task_queue = define_task_queue(**WORKER, max_cached_workflows=0)

PAY, SHIP, READY = ["call", "a"], ["log", "ship"], ["call", "ready"]
NAME = "log_scripted_line"


@pytest.fixture(autouse=True)
def _short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TIMINGS, "late_call_wait", timedelta(milliseconds=1))


@pytest.fixture
def no_queries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the history can tell, as if the workflow's code were gone."""
    monkeypatch.setattr("rescind._core.saga._registry.SagaRegistry.report", lambda *_: 1 / 0)


async def get_alerts(sagas: Sagas, saga_id: str) -> list[Alert]:
    """Return a saga's alerts, once its rollback has stored its report."""
    possible = [(NAME,), (NAME, "ScriptedWithoutHandlers")]
    return await CHANNEL.list_alerts(
        sagas.client, *(Notice(saga=saga_id, untracked_calls=calls) for calls in possible)
    )


async def check_views(sagas: Sagas, handle: Handle, calls: list[str], *, alerts: int, key: str = "") -> None:
    suffix = key and f"~{key}"
    stored = build_report_from_ledger(await sagas.ledger.show(await sagas.saga_id(handle) + suffix))
    assert (stored.status, stored.beside) == ("undone", calls)
    assert (await get_saga_report(sagas.client.get_workflow_handle(handle.id))).beside == calls
    sent = await get_alerts(sagas, get_saga(handle) + suffix)
    assert [(alert.severity, alert.number) for alert in sent] == [(Severity.LOW, 1)] * alerts
    for word in (*calls, "undoable", "read_only_calls", "final=True"):
        assert all(word in alert.text for alert in sent)


async def sweep_and_wait(sagas: Sagas, look: Look, saga_id: str) -> None:
    await look()
    await sagas.client.get_workflow_handle(undo_id(saga_id)).result()


@pytest.mark.release
@pytest.mark.parametrize(
    ("script", "options", "calls"),
    [
        ([saga(PAY, SHIP, READY, WAIT)], {}, [NAME]),
        ([saga(PAY, SHIP, READY, WAIT, read_only_calls=[NAME])], {}, []),
        ([SHIP, saga(PAY, READY, WAIT)], {}, []),
        ([saga(PAY, SHIP, READY, WAIT, key="k")], {"key": "k"}, [NAME]),
        ([saga(SHIP, COMMIT, key="j"), saga(READY, WAIT, key="k")], {"key": "k"}, []),
        ([saga(PAY, ["part", SHIP, READY, WAIT])], {}, [NAME]),
        ([saga(PAY, SHIP, ["continue_as_new", saga(READY, WAIT)])], {}, [NAME]),
        ([saga(PAY, ["log_locally", "ship"], READY, WAIT)], {}, [NAME]),
    ],
)
@pytest.mark.usefixtures("no_queries")
async def test_sweeper_reads_the_calls_of_a_terminated_saga_from_the_history(
    sagas: Sagas, world: World, look: Look, script: list, options: dict, calls: list[str]
) -> None:
    handle = await start(sagas, world, *script)
    await until_called(world, "make ready")
    await sagas.client.get_workflow_handle(handle.id).terminate()
    await sweep_and_wait(sagas, look, get_saga(handle) + ("~k" if options else ""))
    assert world.things == {}
    await check_views(sagas, handle, calls, alerts=len(calls), **options)


async def test_workflow_says_which_of_its_local_activities_only_read(
    sagas: Sagas, world: World, look: Look
) -> None:
    handle = await start(
        sagas, world, saga(PAY, ["log_locally", "read"], READY, WAIT, read_only_calls=[NAME])
    )
    await until_called(world, "make ready")
    await handle.terminate()
    await sweep_and_wait(sagas, look, get_saga(handle))
    await check_views(sagas, handle, [], alerts=0)


@pytest.mark.usefixtures("no_queries")
async def test_sweeper_reports_a_call_of_a_run_that_a_reset_discarded(
    sagas: Sagas, world: World, look: Look
) -> None:
    handle = await start(sagas, world, saga(PAY, WAIT, SHIP, ["wait", "never"]))
    await handle.execute_update("update", [["set"]])
    await until_called(world, "ship")
    await (await sagas.reset(handle, before_activity=1)).terminate()
    await sweep_and_wait(sagas, look, get_saga(handle))
    assert len(await get_alerts(sagas, get_saga(handle))) == 1


@pytest.mark.release
@pytest.mark.parametrize(
    ("after", "end"),
    [
        ([SHIP, WAIT], "cancel"),
        ([SHIP, WAIT], "terminate"),
        ([SHIP, FAIL], ""),
        ([["continue_as_new", SHIP, ["continue_as_new", ["log", "later"], WAIT]]], "terminate"),
    ],
)
@pytest.mark.usefixtures("no_queries")
async def test_rollback_after_a_plain_commit_reports_the_calls_after_the_block(
    sagas: Sagas, world: World, look: Look, after: list, end: str
) -> None:
    handle = await start(sagas, world, saga(PAY, COMMIT), *after)
    await until_called(world, "later" if "later" in str(after) else "ship")
    if end:
        await getattr(sagas.client.get_workflow_handle(handle.id), end)()
    await get_outcome(handle)
    await sweep_and_wait(sagas, look, get_saga(handle))
    await check_views(sagas, handle, [NAME], alerts=1)


async def test_cancellation_alerts_and_the_web_ui_names_the_call(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(PAY, SHIP, WAIT, reference="order 17"))
    await until_called(world, "ship")
    await handle.cancel()
    await sagas.cancelled(handle)
    await check_views(sagas, handle, [NAME], alerts=1)
    assert (await get_alerts(sagas, get_saga(handle)))[0].reference == "order 17"
    assert NAME in str(await handle.query("__temporal_workflow_metadata"))


@pytest.mark.parametrize("end", [FAIL, ROLLBACK])
async def test_rollback_by_the_block_itself_names_an_accepted_call_but_alerts_nobody(
    sagas: Sagas, world: World, end: list
) -> None:
    handle = await start(sagas, world, saga(PAY, SHIP, end, undoable_only=False))
    await get_outcome(handle)
    await check_views(sagas, handle, [NAME], alerts=0)


@pytest.mark.parametrize("key", ["", "k"])
async def test_block_continues_after_a_handlers_rollback_and_its_call_is_reported(
    sagas: Sagas, world: World, key: str
) -> None:
    handle = await start(sagas, world, saga(PAY, ["share"], WAIT, SHIP, ["wait", "never"], key=key or None))
    await sagas.until(handle, "activity_task_completed")
    await catch_up(handle)
    await handle.execute_update("update", [["rollback_shared"], ["log", "the handler's own apology"]])
    assert await get_alerts(sagas, get_saga(handle) + (key and "~k")) == []
    await handle.signal("signal", [["set"]])
    await until_called(world, "ship")
    await sagas.until(handle, "activity_task_completed", 7)
    await catch_up(handle)
    await handle.terminate()
    await check_views(sagas, handle, [NAME], alerts=1, key=key)


@pytest.mark.release
async def test_calls_before_and_soon_after_a_handlers_rollback_share_one_alert(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(TIMINGS, "late_call_wait", timedelta(seconds=8))
    script = saga(PAY, SHIP, ["spawn", ROLLBACK, ["set"]], WAIT, ["plain_child"])
    handle = await start(sagas, world, script)
    assert await handle.result() == []
    await check_views(sagas, handle, [NAME, "ScriptedWithoutHandlers"], alerts=1)


async def test_rollback_of_a_child_saga_by_another_task_alerts_although_the_root_commits(
    sagas: Sagas, world: World
) -> None:
    child = saga(PAY, ["spawn", ROLLBACK, ["set"]], WAIT, SHIP)
    handle = await start(sagas, world, saga(["child", child], WAIT, COMMIT))
    assert await finish(handle) == []
    await eventually(
        lambda: any(alert.saga == get_saga(handle) and NAME in alert.text for alert in CHANNEL.alerts)
    )


@pytest.mark.usefixtures("no_queries")
async def test_preview_and_report_of_an_operators_undo_name_the_calls_without_an_alert(
    sagas: Sagas, world: World, undo: Undo
) -> None:
    handle = await start(sagas, world, saga(PAY, COMMIT), SHIP)
    await handle.result()
    preview = await sagas.client.execute_workflow(
        PREVIEW_UNDO_WORKFLOW,
        PreviewUndoInput(saga=get_saga(handle), task_queue=sagas.task_queue),
        id=world.name,
        task_queue=OPERATIONS_QUEUE,
        result_type=SagaUndoPreview,
    )
    assert preview.untracked_calls == (await (await undo(handle)).result()).beside == [NAME]
    repeated = await (await undo(handle)).result()
    assert (repeated.beside, repeated.is_fully_undone) == ([NAME], False)
    assert await get_alerts(sagas, get_saga(handle)) == []


async def test_termination_during_the_last_compensation_loses_neither_the_calls_nor_the_alert(
    sagas: Sagas, world: World
) -> None:
    world.plan["unmake a"] = ["held"]
    handle = await start(sagas, world, saga(PAY, SHIP, WAIT))
    await until_called(world, "ship")
    await handle.cancel()
    await until_called(world, "unmake a")
    await handle.terminate()
    world.release("unmake a")

    async def is_closed() -> bool:
        return (await sagas.view(handle)).state == "closed"

    await until(is_closed)
    await check_views(sagas, handle, [NAME], alerts=1)


async def test_termination_of_a_child_saga_alerts(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(SHIP, ["child", saga(READY, WAIT)]))
    await until_called(world, "make ready")
    await sagas.client.get_workflow_handle(f"{handle.id}/Scripted#1").terminate()
    await get_outcome(handle)
    await check_views(sagas, handle, [NAME], alerts=1)


@pytest.mark.release
@pytest.mark.parametrize("iterations", range(6))
async def test_child_saga_that_completes_as_its_caller_is_cancelled_keeps_its_calls_in_the_report(
    sagas: Sagas, world: World, iterations: int
) -> None:
    child = ["spawn", ["child", saga(PAY, SHIP, COMMIT)]]
    handle = await start(
        sagas, world, saga(child, ["after_result", iterations], ["cancel"], FAIL, undoable_only=False)
    )
    await get_outcome(handle)
    await check_views(sagas, handle, [NAME], alerts=0)


async def test_run_that_fails_after_a_reset_reports_the_calls_of_the_run_before_it(
    sagas: Sagas, world: World
) -> None:
    handle = await start(sagas, world, saga(PAY, ["after_reset", FAIL], COMMIT), SHIP, WAIT)
    await until_called(world, "ship")
    await get_outcome(await sagas.reset(handle, before_activity=1))
    await check_views(sagas, handle, [NAME], alerts=1)
