"""Nothing that follows a final commit undoes it, a reset keeps a commit, and a plain commit can cause a warning."""

import logging
from datetime import timedelta

import pytest
from temporalio.common import RetryPolicy
from temporalio.worker import Replayer

from rescind import RescindPlugin, SagaState, get_saga_report
from rescind._core.ledger._results import EffectAddress
from rescind._core.saga import _after_commit
from rescind.recovery import Sweeping
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.conftest import look_once
from tests.rescind.saga.scripted import (
    BUG,
    COMMIT,
    FAIL,
    FINAL_COMMIT,
    ROLLBACK,
    WAIT,
    WORKER,
    Scripted,
    catch,
    catch_up,
    finish,
    get_outcome,
    run,
    saga,
    savepoint,
    start,
    step,
)
from tests.rescind.sagas import Handle, Sagas, until, until_called
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client

client = define_client(TOOLS, own_namespace="commit")
task_queue = define_task_queue(**WORKER, max_cached_workflows=0)

PAY, SHIP = ["call", "a"], ["log", "ship"]
PLAIN_COMMIT = ["commit", None]
ci = pytest.mark.ci


async def get_state(sagas: Sagas, handle: Handle, key: str = "") -> SagaState | None:
    view = await sagas.ledger.show(await sagas.saga_id(handle) + (key and f"~{key}"))
    return view and view.state


async def until_state(sagas: Sagas, handle: Handle, state: SagaState, key: str = "") -> None:
    async def is_reached() -> bool:
        return await get_state(sagas, handle, key) is state

    await until(is_reached)


async def list_activities(handle: Handle) -> list[str]:
    events = [event.activity_task_scheduled_event_attributes async for event in handle.fetch_history_events()]
    return [event.activity_type.name for event in events if event.activity_id]


async def sweep(sagas: Sagas, world: World):
    return await look_once(sagas.client, world.name, Sweeping())


@pytest.mark.parametrize(
    ("after", "outcome", "calls"),
    [
        ([FAIL], "Scripted", []),
        ([SHIP, FAIL], "Scripted", ["ship"]),
        pytest.param([["group", FAIL]], "Scripted", [], marks=ci),
        pytest.param([["call", "b"]], "SagaRefused", [], marks=ci),
        pytest.param([step("b")], "SagaRefused", [], marks=ci),
        pytest.param([ROLLBACK], "SagaRefused", [], marks=ci),
        pytest.param([SHIP, ROLLBACK], "SagaRefused", ["ship"], marks=ci),
        pytest.param([COMMIT, FAIL], "Scripted", [], marks=ci),
        pytest.param([SHIP, ["continue_as_new"]], "SagaRefused", ["ship"], marks=ci),
    ],
)
@pytest.mark.parametrize("key", ["", pytest.param("k", marks=ci)])
async def test_error_in_the_block_does_not_undo_a_final_commit(
    sagas: Sagas, world: World, key: str, after: list, outcome: str, calls: list[str]
) -> None:
    handle = await start(sagas, world, saga(PAY, COMMIT if key else FINAL_COMMIT, *after, key=key or None))
    assert (await get_outcome(handle), world.log) == (outcome, ["make a", *calls])
    assert await get_state(sagas, handle, key) is SagaState.COMMITTED
    assert (await get_saga_report(handle)).outcome == "completed"


@ci
@pytest.mark.parametrize("before", [[], [SHIP]])
async def test_bug_that_is_caught_outside_the_block_does_not_undo_a_final_commit(
    sagas: Sagas, world: World, before: list
) -> None:
    handle = await start(sagas, world, catch(saga(PAY, FINAL_COMMIT, *before, BUG)))
    assert (await handle.result(), list(world.things)) == (["OutOfStockError"], ["a"])
    assert await get_state(sagas, handle) is SagaState.COMMITTED


@pytest.mark.ci
@pytest.mark.parametrize("end", ["cancel", "terminate", pytest.param("fail in a signal", marks=ci)])
async def test_final_commit_keeps_its_lock_while_the_block_waits_and_outlasts_the_workflow(
    sagas: Sagas, world: World, end: str
) -> None:
    handle = await start(sagas, world, saga(PAY, COMMIT, WAIT, key="k", locks=[world.name]))
    await until_state(sagas, handle, SagaState.COMMITTED, "k")
    await sweep(sagas, world)
    rival = saga(["call", "b"], COMMIT, locks=[world.name], lock_timeout=0)
    assert await run(sagas, world, rival) == "SagaUndone"

    await (handle.signal("signal", [FAIL]) if " " in end else getattr(handle, end)())
    await get_outcome(handle)
    if end == "terminate":
        await sweep(sagas, world)
    assert (await run(sagas, world, rival), world.log) == ([], ["make a", "make b"])
    assert (await sagas.ledger.verify(await sagas.saga_id(handle))).differences == []


@pytest.mark.parametrize(("after", "seals"), [([], 1), pytest.param([SHIP], 2, marks=ci)])
async def test_block_that_ends_at_its_commit_releases_its_lock_in_the_same_activity(
    sagas: Sagas, world: World, after: list, seals: int
) -> None:
    second = saga(["call", "b"], COMMIT, key="second", locks=[world.name], lock_timeout=0)
    handle = await start(sagas, world, saga(PAY, COMMIT, *after, key="k", locks=[world.name]), second)
    assert await handle.result() == []
    assert (await list_activities(handle)).count("rescind.seal") == seals + 1


@ci
async def test_call_waits_for_the_commit_and_is_not_made_if_the_ledger_rejects_it(
    sagas: Sagas, world: World
) -> None:
    handle = await start(sagas, world, saga(PAY, WAIT, FINAL_COMMIT, SHIP))
    await sagas.until(handle, "activity_task_completed")
    [effect] = (await sagas.view(handle)).effects
    await sagas.ledger.give_up(
        EffectAddress(await sagas.saga_id(handle), 0, effect.key, effect.seq), "a test"
    )
    assert (await finish(handle), world.log) == ("SagaUndone", ["make a", "unmake a"])


@ci
@pytest.mark.parametrize("undo", [["undo", "add_scripted_thing#2"], ["compensate", "b"]])
async def test_block_can_still_undo_one_step_after_its_final_commit(
    sagas: Sagas, world: World, undo: list
) -> None:
    handle = await start(sagas, world, saga(PAY, ["call", "b"], FINAL_COMMIT, undo, FAIL, undoable_only=True))
    assert (await get_outcome(handle), world.log) == ("Scripted", ["make a", "make b", "unmake b"])
    assert await sagas.states(handle) == ["applied", "undone"]


@ci
@pytest.mark.parametrize(("once", "outcome"), [(False, "Scripted"), (True, "SagaRefused")])
async def test_workflow_retry_does_not_repeat_a_saga_whose_block_failed_after_its_commit(
    sagas: Sagas, world: World, once: bool, outcome: str
) -> None:
    policy = RetryPolicy(maximum_attempts=2, initial_interval=timedelta(milliseconds=1))
    script = saga(PAY, COMMIT, FAIL, key="k", once=once)
    assert (await run(sagas, world, script, retry_policy=policy), world.log) == (outcome, ["make a"])


@ci
async def test_error_that_is_not_retried_keeps_its_details(sagas: Sagas, world: World) -> None:
    script, policy = saga(PAY, COMMIT, FAIL, key="k"), RetryPolicy(maximum_attempts=2)
    failure = await sagas.failure(await start(sagas, world, script, retry_policy=policy))
    assert (failure.type, failure.non_retryable, [*failure.details]) == ("Scripted", True, ["detail"])


@ci
@pytest.mark.parametrize("waits", [WAIT, ["unserved"], catch(["unserved"], ["unserved"])])
async def test_failure_of_a_signal_handler_after_a_commit_is_not_retried_either(
    sagas: Sagas, world: World, waits: list
) -> None:
    policy = RetryPolicy(maximum_attempts=2, initial_interval=timedelta(milliseconds=1))
    handle = await start(sagas, world, saga(PAY, COMMIT, SHIP, waits, key="k"), retry_policy=policy)
    await sagas.until(handle, "activity_task_completed", 3)
    await catch_up(handle)
    await handle.signal("signal", [FAIL])
    assert (await get_outcome(handle), world.log) == ("Scripted", ["make a", "ship"])


@ci
async def test_calls_that_wait_for_the_commit_keep_their_arguments(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(PAY, FINAL_COMMIT, ["start_logs", "ann", "bob"]), WAIT)
    await until_called(world, "ann", "bob")
    assert await finish(handle) == []


@ci
async def test_commit_can_be_made_final_after_the_block(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(PAY, COMMIT), FINAL_COMMIT, FAIL)
    assert (await get_outcome(handle), await get_state(sagas, handle)) == ("Scripted", SagaState.COMMITTED)


@ci
async def test_continue_as_new_in_another_task_keeps_a_commit_that_has_not_been_recorded(
    sagas: Sagas, world: World
) -> None:
    block = saga(PAY, COMMIT, ["set"], ["wait", "never"], key="k")
    handle = await start(sagas, world, ["spawn", block], WAIT, ["continue_as_new"])
    assert (await handle.result(), world.log) == ([], ["make a"])
    assert await get_state(sagas, handle, "k") is SagaState.COMMITTED


@ci
async def test_sweeper_finishes_a_final_commit_that_no_worker_ran_before_the_termination(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts = []

    async def fail(*_):
        attempts.append(1)
        raise ConnectionError

    with monkeypatch.context() as patch:
        patch.setattr("rescind._core.worker.internal._saga_activities.seal_saga", fail)
        handle = await start(sagas, world, saga(PAY, FINAL_COMMIT, SHIP))
        await sagas.until(handle, "activity_task_scheduled", 2)
        await handle.terminate()
    await sweep(sagas, world)
    await until_state(sagas, handle, SagaState.COMMITTED)
    assert world.log == ["make a"]


@ci
async def test_history_with_work_after_a_final_commit_replays(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(PAY, FINAL_COMMIT, ["gather", SHIP, ["log", "mail"]], FAIL))
    await get_outcome(handle)
    replayer = Replayer(workflows=[Scripted], plugins=[RescindPlugin(TOOLS, ledger="dbname=never_opened")])
    await replayer.replay_workflow(await handle.fetch_history())


@pytest.mark.parametrize(
    "steps",
    [
        [PAY],
        pytest.param([catch(savepoint(step("b"), FAIL)), PAY], marks=ci),
        pytest.param([catch(step("refused")), PAY], marks=ci),
        pytest.param([catch(savepoint(step("b"), step("refused"))), PAY], marks=ci),
        pytest.param([PAY, step("b"), ["undo", "b#1"]], marks=ci),
        pytest.param([PAY, ["call", "b"], ["compensate", "b"]], marks=ci),
        pytest.param([step("a", ask=True)], marks=ci),
    ],
)
async def test_reset_of_a_sealed_saga_repeats_no_step_and_keeps_it(
    sagas: Sagas, world: World, steps: list
) -> None:
    world.plan["make refused"] = ["refuse"]
    handle = await start(sagas, world, saga(*steps, COMMIT), WAIT)
    if "ask" in str(steps):
        await sagas.until(handle, "activity_task_completed")
        await handle.execute_update("approve", {"step": "a#1", "who": "anna"})
    await until_state(sagas, handle, SagaState.SEALED)
    calls = [*world.log]
    assert isinstance(await finish(await sagas.reset(handle, before_activity=1)), list)
    await sweep(sagas, world)
    assert (await get_state(sagas, handle), world.log) == (SagaState.COMMITTED, calls)


@ci
@pytest.mark.parametrize("end", [WAIT, FAIL])
async def test_completed_workflow_stays_committed_if_it_is_reset_before_a_sweep_and_does_not_complete_again(
    sagas: Sagas, world: World, end: list
) -> None:
    handle = await start(sagas, world, saga(PAY, ["after_reset", end], COMMIT))
    await handle.result()
    new_run = await sagas.reset(handle, before_activity=1)
    await (new_run.terminate() if end is WAIT else get_outcome(new_run))
    await sweep(sagas, world)
    await until_state(sagas, handle, SagaState.COMMITTED)
    assert world.log == ["make a"]


@pytest.mark.parametrize(
    ("script", "count"),
    [
        ([saga(PAY, PLAIN_COMMIT), SHIP, SHIP], 1),
        ([saga(PAY, PLAIN_COMMIT)], 0),
        pytest.param([saga(PAY, PLAIN_COMMIT, SHIP), SHIP], 1, marks=ci),
        pytest.param([saga(PAY, PLAIN_COMMIT), WAIT], 1, marks=ci),
        pytest.param([["wait_for", saga(PAY, PLAIN_COMMIT)]], 0, marks=ci),
        pytest.param([saga(PAY, ["commit", False]), SHIP], 0, marks=ci),
        pytest.param([saga(PAY, PLAIN_COMMIT, key="k"), SHIP], 0, marks=ci),
        pytest.param([saga(["child", saga(PAY, PLAIN_COMMIT), SHIP], PLAIN_COMMIT)], 0, marks=ci),
    ],
)
async def test_worker_warns_once_if_a_workflow_continues_after_a_commit_that_omits_final(
    sagas: Sagas, world: World, caplog: pytest.LogCaptureFixture, script: list, count: int
) -> None:
    _after_commit._warned_workflow_types.clear()
    handle = await start(sagas, world, *script)
    if WAIT in script:
        await until_state(sagas, handle, SagaState.SEALED)
        await sagas.until(handle, "workflow_task_completed", 3)
        await catch_up(handle)
    assert await (finish if WAIT in script else get_outcome)(handle) == []
    warnings = [record for record in caplog.records if record.pathname == _after_commit.__file__]
    assert [record.levelno for record in warnings] == [logging.WARNING] * count
    assert all("final=True" in each.message and "final=False" in each.message for each in warnings)


@ci
async def test_plain_commit_is_still_undone_by_a_later_error_in_the_block(sagas: Sagas, world: World) -> None:
    assert await run(sagas, world, saga(PAY, PLAIN_COMMIT, SHIP, FAIL)) == "Scripted"
    await until_called(world, "unmake a")
