"""A reconciliation outlives its saga, its workers, its own history, and whoever else works on the saga."""

import asyncio
import uuid

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RecordState, SagaState
from rescind._core.protocol._states import OperatorAction
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE, RECONCILE_WORKFLOW, ReconcileInput
from rescind.ledger import Claimed, EffectAddress, Ledger
from rescind.reconciliation import ensure_reconciliation, reconciliation_id
from tests.rescind.reconciliation.driver import ReconciliationDriver
from tests.rescind.reconciliation.receiver import Receiver
from tests.rescind.sagas import until
from tests.rescind.toy_workflows import WORKFLOWS, MakeThings, MakeTogether, Plan
from tests.rescind.toy_world import World

B = "make_thing#2"


async def test_reconciliation_survives_worker_restart_without_new_alert(
    client: Client, ledger: Ledger, posts: Receiver, world: World
) -> None:
    """What is open stays open, is not alerted anew, and the word of a person is taken by the next worker."""
    queue = f"restarted-{uuid.uuid4()}"
    desk = ReconciliationDriver(client, ledger, queue, posts)
    async with Worker(client, task_queue=queue, workflows=WORKFLOWS):
        handle = await desk.conflict(world)
        await desk.alerts(handle, 1)
    async with Worker(client, task_queue=queue, workflows=WORKFLOWS):
        await desk.send_action(handle, "waive", B, note="they keep it")
        await desk.wait_until_closed(handle)
    assert [alert.number for alert in await desk.alerts(handle, 2)] == [1, 0]
    assert (await desk.view(handle)).state is SagaState.CLOSED


@pytest.mark.release
async def test_one_for_a_saga_with_several_effects(desk: ReconciliationDriver, world: World) -> None:
    """An outage opens one workflow and sends one alert, however many effects are stuck; each is answered by itself."""
    names = ["a", "b", "c", "d"]
    for name in names:
        world.plan[f"unmake {name}"] = ["fail"] * 3
    handle = await desk.start(MakeThings.run, Plan(world=world.name, things=names, fail=True))
    await desk.failure(handle)
    (alert,) = await desk.alerts(handle, 1)
    assert [line.step for line in alert.effects] == [f"make_thing#{number}" for number in (4, 3, 2, 1)]
    answers = await asyncio.gather(
        *(desk.send_action(handle, "retry", f"make_thing#{number}") for number in (1, 2, 3)),
        desk.send_action(handle, "waive", "make_thing#4", note="keep it"),
    )
    assert [answer.state for answer in answers] == [*[RecordState.UNDONE] * 3, RecordState.RESOLVED]
    assert sorted((await desk.wait_until_closed(handle)).closed) == [
        f"make_thing#{number}" for number in (1, 2, 3, 4)
    ]
    assert list(world.things) == ["d"]


async def test_cancelled_saga_with_incomplete_undo_opens_reconciliation(
    desk: ReconciliationDriver, world: World
) -> None:
    """A cancelled saga that can't be undone opens one as well."""
    handle = await desk.start_paused_saga(world)
    world.things["b"] = "somebody else"
    await handle.cancel()
    assert (await desk.failure(handle)).type == "UndoIncomplete"
    await desk.alerts(handle, 1)
    await desk.send_action(handle, "waive", B, note="they keep it")
    await desk.wait_until_closed(handle)


async def test_parallel_stuck_steps_are_retried_in_one_reconciliation(
    desk: ReconciliationDriver, world: World
) -> None:
    """Steps side by side are open side by side."""
    world.plan["make c"] = ["refuse"]
    for name in "ab":
        world.plan[f"unmake {name}"] = ["conflict"]
    handle = await desk.start(MakeTogether.run, Plan(world=world.name, things=["a", "b", "c"]))
    await desk.failure(handle)
    for number in (1, 2):
        assert (await desk.send_action(handle, "retry", f"make_thing#{number}")).state is RecordState.UNDONE
    await desk.wait_until_closed(handle)
    assert world.things == {}


async def test_clean_undo_opens_no_reconciliation(desk: ReconciliationDriver, world: World) -> None:
    """Nobody is called for nothing."""
    world.plan["make b"] = ["refuse"]
    handle = await desk.start(MakeThings.run, Plan(world=world.name, things=["a", "b"]))
    await desk.failure(handle)
    assert "start_child_workflow_execution_initiated" not in await desk.events(handle)


async def test_one_that_is_missing(desk: ReconciliationDriver, world: World) -> None:
    """It is opened anew by a client, and once: a second call finds it and makes it look again."""
    handle = await desk.conflict(world)
    await desk.alerts(handle, 1)
    await desk.reconciliation(handle).terminate()
    for _ in range(2):
        await ensure_reconciliation(desk.client, desk.saga(handle))
    await desk.alerts(handle, 2)
    opened = reconciliation_id(desk.saga(handle))

    async def are_both_runs_listed() -> bool:
        runs = [each async for each in desk.client.list_workflows(f"WorkflowId = '{opened}'")]
        return sorted(each.status.name for each in runs if each.status) == ["RUNNING", "TERMINATED"]

    await until(are_both_runs_listed)
    await desk.send_action(handle, "waive", B, note="they keep it")
    await desk.wait_until_closed(handle)


async def test_one_for_a_saga_with_nothing_open(desk: ReconciliationDriver, world: World) -> None:
    """It looks and ends, and tells nobody."""
    handle = await desk.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    await handle.result()
    opened = await ensure_reconciliation(desk.client, desk.saga(handle))
    assert (await opened.result()).closed == {}
    assert desk.posts.of(desk.saga(handle)) == []
    assert (await desk.view(handle)).state is SagaState.SEALED


async def test_reconciliation_of_unknown_saga_fails_immediately(desk: ReconciliationDriver) -> None:
    """It fails in words at once."""
    opened = await ensure_reconciliation(desk.client, f"nobody-{uuid.uuid4()}/{uuid.uuid4()}")
    assert "the ledger has no saga" in (await desk.failure(opened)).message


@pytest.mark.release
async def test_its_history_grows(hasty: ReconciliationDriver, world: World) -> None:
    """It continues as new before it does, and neither alerts anew nor forgets what was said."""
    world.plan["unmake a"] = ["conflict"]
    world.plan["unmake b"] = ["fail"] * 999
    handle = await hasty.run_until_unresolved(Plan(world=world.name, things=["a", "b"], fail=True))
    await hasty.alerts(handle, 1)
    await hasty.reconciliation(handle).terminate()
    order = ReconcileInput(saga=hasty.saga(handle), task_queue=hasty.task_queue, longest_history=30)
    again = await hasty.client.start_workflow(
        RECONCILE_WORKFLOW, order, id=hasty.reconciliation(handle).id, task_queue=OPERATIONS_QUEUE
    )
    await hasty.send_action(handle, "waive", "make_thing#1", note="keep it")
    first = hasty.client.get_workflow_handle(again.id, run_id=again.first_execution_run_id)
    await hasty.until(first, "workflow_execution_continued_as_new")
    world.plan["unmake b"] = []
    closed = (await hasty.wait_until_closed(handle)).closed
    assert closed["make_thing#1"] == "waived by anna: keep it"
    assert closed[B].startswith("undone: exact")
    described = await hasty.reconciliation(handle).describe()
    assert described.run_id != again.first_execution_run_id
    await hasty.alerts(handle, 3)
    numbers = [alert.number for alert in hasty.posts.of(hasty.saga(handle))]
    assert numbers in ([1, 1, 0], [1, 2, 0], [1, 1, 2, 0])  # an interrupted alert is sent again


@pytest.mark.release
async def test_conflict_that_turns_into_a_failure(hasty: ReconciliationDriver, world: World) -> None:
    """Automatic retries start, although the step was not retryable when the reconciliation began."""
    handle = await hasty.conflict(world)
    world.plan["unmake b"] = ["fail"] * 999
    assert (await hasty.send_action(handle, "retry", B)).state is RecordState.STUCK
    world.plan["unmake b"] = []
    await hasty.wait_until_closed(handle)
    assert (await hasty.view(handle)).state is SagaState.CLOSED


async def test_operator_decision_is_accepted_after_takeover(
    desk: ReconciliationDriver, ledger: Ledger, world: World
) -> None:
    """Its epoch is read anew, so that a person's word is taken all the same."""
    world.plan["unmake b"] = ["fail"] * 3
    handle = await desk.run_until_unresolved(Plan(world=world.name, things=["a", "b"], fail=True))
    await desk.alerts(handle, 1)
    assert await ledger.claim(await desk.saga_id(handle), 0, "somebody") == Claimed(1)
    assert (await desk.send_action(handle, "retry", B)).state is RecordState.UNDONE
    await desk.wait_until_closed(handle)
    assert (await desk.view(handle)).state is SagaState.CLOSED


async def test_reconciliation_ends_if_step_was_resolved_elsewhere(
    desk: ReconciliationDriver, world: World
) -> None:
    """Told to look again it finds nothing open, and ends."""
    handle = await desk.conflict(world)
    await desk.alerts(handle, 1)
    view = await desk.view(handle)
    effect = view.effects[1]
    at = EffectAddress(view.id, view.epoch, effect.key, effect.seq)
    await desk.ledger.resolve(at, OperatorAction.DONE, who="bert", note="deleted")
    await ensure_reconciliation(desk.client, desk.saga(handle))
    assert (await desk.wait_until_closed(handle)).closed == {
        B: "closed outside this reconciliation; see the ledger"
    }


async def test_maximum_length_workflow_id_gets_valid_reconciliation_id(
    desk: ReconciliationDriver, world: World
) -> None:
    """Its reconciliation has an id that Temporal takes."""
    world.plan["unmake a"] = ["conflict"]
    plan = Plan(world=world.name, things=["a"], fail=True)
    handle = await desk.start(MakeThings.run, plan, id=str(uuid.uuid4()).ljust(255, "x"))
    await desk.failure(handle)
    await desk.alerts(handle, 1)
    assert len(desk.reconciliation(handle).id) < 100
    await desk.send_action(handle, "waive", "make_thing#1", note="keep it")
    await desk.wait_until_closed(handle)
