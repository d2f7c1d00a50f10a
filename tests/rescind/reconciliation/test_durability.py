"""A reconciliation outlives its saga, its workers, its own history, and whoever else works on the saga."""

import asyncio
import uuid
from datetime import timedelta
from typing import Any

import pytest
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.worker import Worker

from rescind import RecordState, SagaState
from rescind._core.ledger._recovery import Claimed
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._states import OperatorAction
from rescind._core.protocol._system_workflows import (
    OPERATIONS_QUEUE,
    RECONCILE_WORKFLOW,
    RETRY_NOW_SIGNAL,
    ReconcileInput,
)
from rescind._core.reconciliation import _activities
from rescind.ledger import Ledger
from rescind.reconciliation import Pace, ensure_reconciliation, reconciliation_id
from tests.rescind.alerts.pager import Pager
from tests.rescind.reconciliation.driver import A, B, ReconciliationDriver
from tests.rescind.recovery.deployment import Deployment, list_charges, resume
from tests.rescind.sagas import eventually, until
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import ConnectApp

pytestmark = pytest.mark.ci


@pytest.mark.release
async def test_reconciliation_survives_worker_restart_without_new_alert(
    connect_app: ConnectApp, ledger: Ledger, world: World
) -> None:
    pager = Pager()
    desk = ReconciliationDriver(
        await connect_app(TOOLS, own_namespace="restart", alerts=[pager]), ledger, "q", pager
    )
    async with Worker(desk.client, task_queue="q", workflows=[MakeThings]):
        handle = await desk.leave_unresolved(world, b=["conflict"])
        await desk.alerts(handle, 1)

    async with Worker(desk.client, task_queue="q", workflows=[MakeThings]):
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


@pytest.mark.release
async def test_cancelled_saga_with_incomplete_undo_opens_reconciliation(
    desk: ReconciliationDriver, world: World
) -> None:
    """A cancelled saga that can't be undone opens one as well."""
    handle = await desk.start(MakeThings.run, Plan(world=world.name, things=["a", "b"], wait=2))
    await eventually(lambda: "b" in world.things)
    world.things["b"] = "somebody else"
    await handle.cancel()
    assert (await desk.failure(handle)).type == "UndoIncomplete"
    await desk.alerts(handle, 1)
    await desk.send_action(handle, "waive", B, note="they keep it")
    await desk.wait_until_closed(handle)


@pytest.mark.release
async def test_one_that_is_missing(desk: ReconciliationDriver, world: World) -> None:
    """It is opened anew by a client, and once: a second call finds it and makes it look again."""
    handle = await desk.leave_unresolved(world, b=["conflict"])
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


@pytest.mark.release
async def test_one_for_a_saga_with_nothing_open(desk: ReconciliationDriver, world: World) -> None:
    """It looks and ends, and tells nobody."""
    handle = await desk.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    await handle.result()
    opened = await ensure_reconciliation(desk.client, desk.saga(handle))
    assert (await opened.result()).closed == {}
    assert await desk.alerts(handle, 0) == []
    assert (await desk.view(handle)).state is SagaState.SEALED


async def test_reconciliation_of_unknown_saga_fails_immediately(desk: ReconciliationDriver) -> None:
    """It fails in words at once."""
    opened = await ensure_reconciliation(desk.client, f"nobody-{uuid.uuid4()}/{uuid.uuid4()}")
    assert "the ledger has no saga" in (await desk.failure(opened)).message


@pytest.mark.release
async def test_operator_decision_is_accepted_after_takeover(
    desk: ReconciliationDriver, ledger: Ledger, world: World
) -> None:
    """Its epoch is read anew, so that a person's word is taken all the same."""
    handle = await desk.leave_unresolved(world, b=["fail"] * 3)
    await desk.alerts(handle, 1)
    assert await ledger.claim(await desk.saga_id(handle), 0, "somebody") == Claimed(1)
    assert (await desk.send_action(handle, "retry", B)).state is RecordState.UNDONE
    await desk.wait_until_closed(handle)
    assert (await desk.view(handle)).state is SagaState.CLOSED


@pytest.mark.release
async def test_reconciliation_ends_if_step_was_resolved_elsewhere(
    desk: ReconciliationDriver, world: World
) -> None:
    """Told to look again it finds nothing open, and ends."""
    handle = await desk.leave_unresolved(world, b=["conflict"])
    await desk.alerts(handle, 1)
    view = await desk.view(handle)
    effect = view.effects[1]
    at = EffectAddress(view.id, view.epoch, effect.key, effect.seq)
    await desk.ledger.resolve(at, OperatorAction.DONE, who="bert", note="deleted")
    await ensure_reconciliation(desk.client, desk.saga(handle))
    assert (await desk.wait_until_closed(handle)).closed == {
        B: "closed outside this reconciliation; see the ledger"
    }


@pytest.mark.release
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


async def test_stale_refresh_does_not_overwrite_a_decision(
    desk: ReconciliationDriver, world: World, monkeypatch
) -> None:
    """A refresh reads the step before the decision is recorded, and returns after that."""
    handle = await desk.leave_unresolved(world, b=["conflict"])
    await desk.alerts(handle, 1)
    read_status, decide = _activities._read_reconciliation_status, _activities._OperatorActionHandler.run
    is_deciding, has_read, has_decided = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def read_and_return_late(*arguments: Any) -> Any:
        is_stale, status = is_deciding.is_set(), await read_status(*arguments)
        if is_stale:
            has_read.set()
            await has_decided.wait()
        return status

    async def refresh_and_decide(handler: Any) -> Any:
        is_deciding.set()
        await ensure_reconciliation(desk.client, desk.saga(handle))
        await has_read.wait()
        return await decide(handler)

    monkeypatch.setattr(_activities, "_read_reconciliation_status", read_and_return_late)
    monkeypatch.setattr(_activities._OperatorActionHandler, "run", refresh_and_decide)

    await desk.send_action(handle, "waive", B, note="keep it")
    has_decided.set()

    assert (await desk.wait_until_closed(handle)).closed == {B: "waived by anna: keep it"}


@pytest.mark.release
async def test_conflict_is_retried_as_soon_as_the_other_saga_is_undone(
    stack_environment, ledger_dsn: str
) -> None:
    """That needs no sweep. This namespace also has no room for Rescind's search attributes."""
    bank = await Deployment.create(stack_environment, ledger_dsn)
    taken = {f"Taken{number}": IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD for number in range(10)}
    request = AddSearchAttributesRequest(namespace=bank.client.namespace, search_attributes=taken)
    await bank.client.operator_service.add_search_attributes(request)
    async with bank.run_worker():
        first, second = [await bank.start_and_wait("hold", "wait", "fail") for _ in range(2)]
        assert await resume(first) == "UndoIncomplete"
        await eventually(lambda: bank.pager.was_alerted(first))
        assert await resume(second) == "SagaUndone"
        await bank.wait_for_states(first, "closed", "undone")
        assert list_charges(first) == []


async def test_waiting_saga_brings_the_next_retry_forward(desk: ReconciliationDriver, world: World) -> None:
    handle = await desk.leave_unresolved(world, b=["fail"] * 3)
    await desk.alerts(handle, 1)

    await desk.reconciliation(handle).signal(RETRY_NOW_SIGNAL)

    await eventually(lambda: not world.things)


@pytest.mark.release
async def test_continues_as_new_while_a_retry_is_always_due(
    connect_app: ConnectApp, ledger: Ledger, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Pace, "before_retry", lambda *_: timedelta())
    desk = ReconciliationDriver(await connect_app(TOOLS, own_namespace="busy"), ledger, "q", Pager())
    async with Worker(desk.client, task_queue="q", workflows=[MakeThings]):
        handle = await desk.leave_unresolved(world, b=["fail"] * 1000)
        reconciliation = desk.reconciliation(handle)
        await reconciliation.terminate()
        params = ReconcileInput(saga=desk.saga(handle), task_queue="q", longest_history=30)
        first = await desk.client.start_workflow(
            RECONCILE_WORKFLOW, params, id=reconciliation.id, task_queue=OPERATIONS_QUEUE
        )

        async def has_continued() -> bool:
            return (await reconciliation.describe()).run_id != first.result_run_id

        await until(has_continued)
        world.plan.clear()
        assert list((await desk.wait_until_closed(handle)).closed) == [B]


@pytest.mark.release
async def test_continue_as_new_keeps_the_decisions(desk: ReconciliationDriver, world: World) -> None:
    handle = await desk.leave_unresolved(world, a=["conflict"], b=["conflict"])
    reconciliation = desk.reconciliation(handle)
    await reconciliation.terminate()
    params = ReconcileInput(saga=desk.saga(handle), task_queue=desk.task_queue, longest_history=30)
    await desk.client.start_workflow(
        RECONCILE_WORKFLOW, params, id=reconciliation.id, task_queue=OPERATIONS_QUEUE
    )
    await desk.send_action(handle, "waive", A, note="keep it")

    async def has_continued() -> bool:
        run = (await reconciliation.describe()).raw_description.workflow_execution_info
        return run.execution.run_id != run.first_run_id

    await until(has_continued)
    await desk.send_action(handle, "retry", B)

    closed = (await desk.wait_until_closed(handle)).closed
    assert closed == {A: "waived by anna: keep it", B: "undone; retry by anna"}
