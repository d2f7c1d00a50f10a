"""`rescind keep` stops a running saga, and no recovery path undoes its effects."""

import json
from contextlib import nullcontext
from typing import Any

import pytest
from temporalio import workflow
from temporalio.client import WorkflowExecutionStatus
from temporalio.exceptions import ApplicationError

from rescind import Outcome, Saga, get_saga_report
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.protocol._payloads import SagaRef
from rescind._core.recovery._keep import _TERMINATE_ACTIVITY, KEEP_EFFECTS_ACTIVITY, KeepSagaInput
from rescind.cli import ExitCode
from tests.rescind import toy_world as toy
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.deployment import Deployment
from tests.rescind.recovery.staged import Stage, StagedSaga
from tests.rescind.sagas import Handle, Sagas, eventually, get_undone_things, until


@workflow.defn(sandboxed=False)
class Hold:
    """Makes a thing that is named after the case, and waits at the point that the case names."""

    @workflow.run
    async def run(self, order: list[str]) -> None:
        world, case = order

        def thing(name: str) -> toy.MakeThing:
            return toy.MakeThing(world=world, name=name)

        locks = [f"{world}/{case}"] if case in ("plain", "flying") else []
        async with Saga(locks=locks) as saga:
            await saga.step(toy.MAKE_THING, thing(case))
            match case:
                case "approval":
                    await saga.step(toy.TELL_WORLD, thing("news"))
                case "flying":
                    await saga.step(toy.MAKE_IN_THREAD, thing("late"))
                case "root":
                    await saga.child(Hold.run, [world, "part"])
            await workflow.wait_condition(lambda: False)


task_queue = define_task_queue(workflows=[Hold])


@pytest.fixture
def keep(sagas: Sagas, ledger_dsn: str) -> Any:
    """Runs the command, and returns its JSON or, if it fails, its result."""
    deployment = Deployment(sagas.client.service_client.config.target_host, sagas.client, ledger_dsn)

    async def run(name: str, note: str = "the customer keeps it") -> Any:
        result = await deployment.run_command(
            "keep", name, "--who", "anna", "--note", note, "--json", "--yes"
        )
        return json.loads(result.out) if result.out else result

    return run


async def start(sagas: Sagas, world: toy.World, case: str, **options: Any) -> Handle:
    return await sagas.start(Hold.run, [world.name, case], **options)


async def wait_for_states(sagas: Sagas, handle: Handle, *states: str) -> None:
    async def has_states() -> bool:
        view = await sagas.ledger.show(await sagas.saga_id(handle))
        return view is not None and (view.state, *(row.state for row in view.effects)) == ("open", *states)

    await until(has_states)


@pytest.mark.ci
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


@pytest.mark.ci
async def test_step_in_flight_keeps_the_lock_and_reports_late(sagas, world, keep, look) -> None:
    world.plan["make late"] = ["held"]
    handle = await start(sagas, world, "flying")
    await eventually(lambda: "make late" in world.log)
    kept = await keep(handle.id)
    namespace_id = (await sagas.saga_id(handle)).partition("/")[0]
    assert [lock.state for lock in await sagas.ledger.locks(namespace_id, f"{world.name}/flying")] == [
        "draining"
    ]
    world.release("make late")

    async def has_result() -> bool:
        return (await sagas.view(handle)).effects[1].result is not None

    await until(has_result)
    view = await sagas.view(handle)
    assert (view.state, view.effects[1].state) == ("closed", "resolved")
    assert view.effects[1].restoration["detail"] != kept["steps"][1]["detail"]
    assert not await sagas.ledger.locks(namespace_id, f"{world.name}/flying")
    assert not (await look()).undoing
    assert set(world.things) == {"flying", "late"}


@pytest.mark.ci
async def test_repeat_completes_a_decision_that_was_only_recorded(sagas, world, keep) -> None:
    handle = await start(sagas, world, "plain")
    await wait_for_states(sagas, handle, "applied")
    assert (await keep(handle.id, note=" ")).code == (await keep("nobody")).code == ExitCode.BAD_INPUT
    await sagas.ledger.keep(await sagas.saga_id(handle), who="ben", note="first")
    kept = await keep(handle.id)
    assert (kept["already_kept"], kept["terminated"]) == (True, True)
    assert kept["steps"][0]["detail"].endswith("ben: first")


def build_input(saga: StagedSaga) -> KeepSagaInput:
    return KeepSagaInput(saga=saga.name, who="anna", note="ours")


@pytest.mark.parametrize(
    ("steps", "state", "key"),
    [
        ("applied", "open", "k"),
        ("absent", "open", ""),
        *(("applied", state, "") for state in ("sealed", "committed", "unwinding")),
    ],
)
async def test_only_an_open_saga_with_effects_and_without_a_key_is_kept(
    stage: Stage, steps, state, key
) -> None:
    saga = await stage.add(steps, state, "gone", key=key)

    assert (await stage.get_rejection(KEEP_EFFECTS_ACTIVITY, build_input(saga))).startswith("NotTaken")
    assert await stage.read(saga) == f"{state} 0: {steps}"


@pytest.mark.parametrize(
    ("owner", "state", "is_at_risk"),
    [
        ("running", "open", True),
        ("running", "sealed", True),
        ("running", "committed", False),
        ("waiting parent", "open", True),
        ("waiting abandoning parent", "open", False),
    ],
)
async def test_saga_is_not_kept_if_its_termination_would_undo_another(
    stage: Stage, owner, state, is_at_risk
) -> None:
    """The other saga has a key, or belongs to a child workflow."""
    saga = await stage.add(owner=owner)
    name = f"{saga.name}~k"
    for child in (await saga.handle.describe()).raw_description.pending_children:
        name = f"{child.workflow_id}/{child.run_id}"
    other = StagedSaga(name, stage.runtime.ledger_saga_id(name), saga.handle)
    await stage.add_step(other, other.at(1))
    if state != "open":
        await stage.seal(other)
    if state == "committed":
        await stage.ledger.promote(other.id)

    with pytest.raises(ApplicationError, match="would also end") if is_at_risk else nullcontext():
        await stage.call(KEEP_EFFECTS_ACTIVITY, build_input(saga))

    assert await stage.read(saga) == ("open 0: applied" if is_at_risk else "closed 1: resolved")


async def test_termination_follows_continue_as_new_and_spares_a_restart(stage: Stage) -> None:
    saga = await stage.add(owner="continued", name="order")
    params = SagaRef(saga=saga.name, epoch=0)

    assert await stage.call(_TERMINATE_ACTIVITY, params)
    restarted = await stage.add(owner="running", name="order")

    assert not await stage.call(_TERMINATE_ACTIVITY, params)
    assert (await restarted.handle.describe()).status is WorkflowExecutionStatus.RUNNING
