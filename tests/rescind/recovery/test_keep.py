"""`rescind keep` stops a running saga, and no recovery path undoes its effects."""

import asyncio
import json
import threading
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from temporalio import workflow
from temporalio.client import WorkflowExecutionStatus
from typer.testing import CliRunner

from rescind import Outcome, Saga, get_saga_report
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.recovery._history_scan import HistoryScan
from rescind._core.recovery._keep import KEEP_EFFECTS_ACTIVITY
from rescind._core.recovery._ledger_rebuild import LedgerRebuilder, reconcile_restored_ledger
from rescind.cli import ExitCode, Stopped, create_operator_app
from rescind.ledger import Ledger, LedgerBehind, install
from tests.rescind import toy_world as toy
from tests.rescind.console.site import connect_to
from tests.rescind.sagas import Handle, Sagas, eventually, get_undone_things, until
from tests.support.app import define_client, define_worker
from tests.support.databases import create_database

client = define_client(toy.TOOLS, own_namespace="keep")


@workflow.defn(sandboxed=False)
class Hold:
    """Makes a thing that is named after the case, and waits at the point that the case names."""

    @workflow.run
    async def run(self, order: list[str]) -> None:
        world, case = order

        def thing(name: str) -> toy.MakeThing:
            return toy.MakeThing(world=world, name=name)

        locks = [f"{world}/{case}"] if case in ("plain", "flying") else []
        async with Saga(key="k" if case == "keyed" else None, locks=locks) as saga:
            if case != "empty":
                await saga.step(toy.MAKE_THING, thing(case))
            match case:
                case "approval" | "empty":
                    await saga.step(toy.TELL_WORLD, thing("news"))
                case "flying":
                    await saga.step(toy.MAKE_IN_THREAD, thing("late"))
                case "root":
                    await saga.child(Hold.run, [world, "part"])
                case "parent":
                    await workflow.execute_child_workflow(Hold.run, [world, "own"], id=f"{world}-own")
                case "unwinding":
                    await saga.step(toy.MAKE_THING, thing("refused"))
            await workflow.wait_condition(lambda: case == "sealed")
            await saga.commit()
        await workflow.wait_condition(lambda: False)


worker = define_worker(autouse=True, workflows=[Hold], max_cached_workflows=50)


@pytest.fixture
def keep(sagas: Sagas, ledger_dsn: str) -> Any:
    """Runs the command, and returns its JSON or the `Stopped` that ended it."""
    app = create_operator_app(
        connect=connect_to(sagas.client), ledger=lambda: ledger_dsn, command="r", help=""
    )

    async def run(name: str, note: str = "the customer keeps it") -> Any:
        words = ["keep", name, "--who", "anna", "--note", note, "--json"]
        result = await asyncio.to_thread(CliRunner().invoke, app, words)
        return result.exception or json.loads(result.stdout)

    return run


async def start(sagas: Sagas, world: toy.World, case: str, **options: Any) -> Handle:
    return await sagas.start(Hold.run, [world.name, case], **options)


async def wait_for_states(sagas: Sagas, handle: Handle, *states: str, saga_state: str = "open") -> None:
    async def has_states() -> bool:
        view = await sagas.ledger.show(await sagas.saga_id(handle))
        return view is not None and (view.state, *(row.state for row in view.effects)) == (
            saga_state,
            *states,
        )

    await until(has_states)


async def test_kept_effects_outlast_the_sweeper_an_undo_and_a_restart(sagas, world, keep, look, undo) -> None:
    plain, approval, root = [await start(sagas, world, case) for case in ("plain", "approval", "root")]
    await wait_for_states(sagas, plain, "applied")
    await wait_for_states(sagas, root, "applied", "applied")
    await sagas.until(root, "child_workflow_execution_started")
    saga = await sagas.saga_id(approval)
    await until(lambda: sagas.ledger.gates(saga))
    for handle, count in ((plain, 1), (approval, 1), (root, 2)):
        kept = await keep(handle.id)
        assert (kept["status"], kept["terminated"], len(kept["steps"])) == ("not_clean", True, count)
        assert all("anna: the customer keeps it" in step["detail"] for step in kept["steps"])
        assert await sagas.status(handle) is WorkflowExecutionStatus.TERMINATED
        assert build_report_from_ledger(await sagas.view(handle)).outcome is Outcome.LEFT
        report = await get_saga_report(handle)
        assert (report.outcome, report.status) == (Outcome.INCOMPLETE, "not_clean")
    assert not await sagas.ledger.gates(saga)
    assert (await get_saga_report(await sagas.reset(approval, before_activity=1))).status == "not_clean"
    assert not await sagas.ledger.locks(saga.partition("/")[0], f"{world.name}/plain")
    restarted = await start(sagas, world, "again", id=plain.id)
    await wait_for_states(sagas, restarted, "applied")
    assert not (await look()).undoing
    assert (await (await undo(plain)).result()).outcome is Outcome.LEFT
    repeated = await keep(await sagas.saga_id(plain))
    assert (repeated["already_kept"], repeated["terminated"]) == (True, False)
    assert await sagas.status(restarted) is WorkflowExecutionStatus.RUNNING
    assert not get_undone_things(world)


async def test_step_in_flight_keeps_the_lock_and_reports_late(sagas, world, keep, look, monkeypatch) -> None:
    gate, make = threading.Event(), world.make
    monkeypatch.setattr(
        world, "make", lambda name, key: (name != "late" or gate.wait(20)) and make(name, key)
    )
    handle = await start(sagas, world, "flying")
    await eventually(lambda: "make late" in world.log)
    kept = await keep(handle.id)
    namespace_id = (await sagas.saga_id(handle)).partition("/")[0]
    assert [lock.state for lock in await sagas.ledger.locks(namespace_id, f"{world.name}/flying")] == [
        "draining"
    ]
    gate.set()

    async def has_result() -> bool:
        return (await sagas.view(handle)).effects[1].result is not None

    await until(has_result)
    view = await sagas.view(handle)
    assert (view.state, view.effects[1].state) == ("closed", "resolved")
    assert view.effects[1].restoration["detail"] != kept["steps"][1]["detail"]
    assert not await sagas.ledger.locks(namespace_id, f"{world.name}/flying")
    assert not (await look()).undoing
    assert set(world.things) == {"flying", "late"}


async def test_repeat_completes_a_decision_that_was_only_recorded(sagas, world, keep) -> None:
    handle = await start(sagas, world, "plain")
    await wait_for_states(sagas, handle, "applied")
    await sagas.ledger.keep(await sagas.saga_id(handle), who="ben", note="first")
    kept = await keep(handle.id)
    assert (kept["already_kept"], kept["terminated"]) == (True, True)
    assert kept["steps"][0]["detail"].endswith("ben: first")


async def test_refusals_change_nothing(sagas, world, keep) -> None:
    world.plan |= {"make refused": ["refuse"], "unmake unwinding": ["refuse"]}
    cases = ("keyed", "sealed", "empty", "parent", "unwinding")
    handles = {case: await start(sagas, world, case) for case in cases}
    await wait_for_states(sagas, handles["sealed"], "applied", saga_state="sealed")
    await wait_for_states(sagas, handles["empty"])
    await wait_for_states(sagas, handles["unwinding"], "stuck", "absent", saga_state="unwinding")
    await eventually(lambda: {"keyed", "own"} <= world.things.keys())
    refusals = [await keep(handle.id) for handle in handles.values()]
    refusals += [await keep("nobody"), await keep(f"{world.name}-own", note=" ")]
    assert [(type(error), error.code) for error in refusals] == [(Stopped, ExitCode.BAD_INPUT)] * 7
    assert len(set(map(str, refusals))) == 7
    for case in cases[:-1]:
        assert await sagas.status(handles[case]) is WorkflowExecutionStatus.RUNNING
    assert await sagas.states(handles["parent"]) == ["applied"]
    assert (await keep(f"{world.name}-own"))["terminated"]


@pytest.mark.release
@pytest.mark.parametrize("loss", ["failover", "backup"])
async def test_lost_decision_is_restored_from_history(sagas, world, keep, stack_environment, loss) -> None:
    """An empty ledger stands for one that has lost all the saga's writes."""
    handle, since = await start(sagas, world, "plain"), datetime.now(UTC) - timedelta(seconds=5)
    await wait_for_states(sagas, handle, "applied")
    await sagas.until(handle, "activity_task_completed")
    await keep(handle.id)
    saga = await sagas.saga_id(handle)
    namespace_id = saga.partition("/")[0]

    async def is_listed() -> bool:
        found = await HistoryScan(sagas.client, since).run()
        return any(item.name == KEEP_EFFECTS_ACTIVITY.name and saga.endswith(item.saga) for item in found)

    await until(is_listed)
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=["rescind_ledger_worker"])
    async with Ledger(dsn, connections=1) as ledger:
        if loss == "failover":
            await ledger.force_repair(namespace_id, timedelta(minutes=1), "anna")
            await LedgerRebuilder(ledger, namespace_id).apply(await HistoryScan(sagas.client, since).run())
        else:
            with pytest.raises(LedgerBehind):
                await ledger.compare(namespace_id, 5, is_look=False)
            await reconcile_restored_ledger(sagas.client, ledger, namespace_id)
        view = await ledger.show(saga)
        assert (view.state, [effect.state for effect in view.effects]) == ("closed", ["resolved"])
        assert view.effects[0].restoration["detail"].startswith("left in place by anna")
        assert not (await ledger.verify(saga)).differences
