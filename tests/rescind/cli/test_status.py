"""Every view gives the same status, whichever route a saga has taken."""

import asyncio
import json

import pytest
from temporalio import workflow

from rescind import (
    get_saga_report,
)
from rescind._core.alerts._models import format_saga_path
from rescind._core.protocol._status import HISTORICAL_NOTE, SagaStatus
from rescind._core.saga._saga import get_current_saga
from tests.rescind.adapters.steps.app import RunBody, call, get_outcome, pause
from tests.rescind.cli.views import IBAN, OUTCOMES_AND_CODES, Case, case, hold_seat, views
from tests.rescind.sagas import until, until_called
from tests.rescind.toy_world import (
    MAKE_THING,
    TELL_WORLD,
)

__all__ = ["case", "views"]


@pytest.fixture(scope="module")
def quick_steps() -> bool:
    return False


def test_every_status_has_an_expected_outcome_and_exit_code() -> None:
    """A new status also needs a test below."""
    assert set(OUTCOMES_AND_CODES) == set(SagaStatus)


@pytest.mark.release
async def test_views_agree_on_commit_and_undo_in_parts(case: Case) -> None:
    await case.start((MAKE_THING, "first"), pause, (MAKE_THING, "second"))
    await case.handle.execute_update(RunBody.wait_until_paused)
    await case.expect(SagaStatus.RUNNING)
    await case.expect_in_workflow("running")
    await case.run("undo", "--yes", code=2)
    await case.handle.signal(RunBody.resume)
    await case.expect(SagaStatus.DONE)
    assert json.loads(await case.run("undo", "--dry-run", "--json"))["report"] is None
    undone = json.loads(await case.run("undo", "--step", "make_thing#2", "--json", "--yes"))
    assert (len(undone["preview"]["steps"]), undone["report"]["status"]) == (1, SagaStatus.PARTLY_UNDONE)
    await case.expect(SagaStatus.PARTLY_UNDONE)
    await case.run("undo", "--step", "make_thing#1", "--yes")
    await case.expect(SagaStatus.UNDONE, outcome="completed", code=0)


async def test_views_agree_on_commit_after_savepoint(case: Case) -> None:
    async def roll_back() -> None:
        saga = get_current_saga()
        mark = saga.mark()
        await saga.step(MAKE_THING, case.thing("b"))
        await saga.undo_to(mark)

    await case.finish((MAKE_THING, "a"), roll_back)
    await case.expect(SagaStatus.DONE)


async def test_views_agree_on_retried_rollback(case: Case) -> None:
    case.world.plan["unmake b"] = ["fail", *["held"] * 9]
    await case.start((MAKE_THING, "a"), (MAKE_THING, "b"), fail=True)
    await case.expect(SagaStatus.BEING_UNDONE)
    await case.expect_in_workflow("being undone")

    async def shows_cause() -> bool:
        waits = json.loads(await case.run("show", "--json"))["waits"]
        return any(wait["attempts"] and "the provider is away" in str(wait["last_error"]) for wait in waits)

    await until(shows_cause)
    (summary,) = await case.views.ledger.sagas_of(case.handle.id)
    assert "attempt" in (await case.views.web.get(format_saga_path(summary.id))).text.partition('"Waits"')[2]
    watching = asyncio.create_task(case.run("watch", code=1))
    case.world.release("unmake b")
    await watching
    await case.expect(SagaStatus.UNDONE)


async def test_views_agree_on_unverified_rollback(case: Case) -> None:
    await case.finish(lambda: call(hold_seat, IBAN), fail=True)
    await case.expect(SagaStatus.UNDONE, "unverified")
    await case.expect_in_workflow("undone (unverified)")


async def test_views_agree_on_rollback_with_residue(case: Case) -> None:
    case.world.plan["unmake a"] = ["scratch"]
    await case.finish((MAKE_THING, "a"), fail=True)
    await case.expect(SagaStatus.UNDONE, "residue")
    await case.expect_in_workflow("undone (residue)")


async def test_views_agree_on_rejected_approval(case: Case) -> None:
    await case.start((TELL_WORLD, "a"))
    await case.expect(SagaStatus.WAITS_FOR_APPROVAL)
    await case.expect_in_workflow("waits for approval")
    await case.run("undo", "--yes", code=2)
    await case.run("reject", "--note", "no")
    await case.expect(SagaStatus.UNDONE)


async def test_views_agree_on_undo_of_approved_irreversible_step(case: Case) -> None:
    await case.start((MAKE_THING, "a"), (TELL_WORLD, "b"))
    await case.expect(SagaStatus.WAITS_FOR_APPROVAL)
    await case.run("approve")
    await case.expect(SagaStatus.DONE)
    assert (
        json.loads(await case.run("undo", "--json", "--yes", "--leave", "tell_world#1", code=3))["report"][
            "status"
        ]
        == SagaStatus.NOT_CLEAN
    )
    await case.expect(SagaStatus.NOT_CLEAN)


async def test_views_agree_on_undo_in_progress(case: Case) -> None:
    case.world.plan["unmake a"] = ["held"] * 9
    await case.finish((MAKE_THING, "a"))
    undoing = asyncio.create_task(case.views.run("undo", case.handle.id, "--yes"))
    await until_called(case.world, "unmake a")
    watching = asyncio.create_task(case.run("watch", code=1))
    await case.expect(SagaStatus.BEING_UNDONE)
    case.world.release("unmake a")
    assert (await undoing).code == 0
    await watching
    await case.expect(SagaStatus.UNDONE)


async def test_views_agree_on_terminated_and_swept_saga(case: Case) -> None:
    case.world.plan["unmake a"] = ["held"] * 9
    await case.start((MAKE_THING, "a"), (TELL_WORLD, "b"))
    await case.expect(SagaStatus.WAITS_FOR_APPROVAL)
    await case.handle.terminate()
    await case.run("watch", code=3)
    await case.views.sweep()
    await case.expect(SagaStatus.BEING_UNDONE)
    case.world.release("unmake a")
    await case.expect(SagaStatus.UNDONE)
    await case.expect_in_workflow("waits for approval")
    assert (await get_saga_report(case.handle)).note == HISTORICAL_NOTE


@pytest.mark.release
async def test_views_agree_on_stalled_and_cancelled_saga(case: Case) -> None:
    async def crash() -> None:
        await workflow.sleep(0.1)
        if not case.world.is_released("fix"):
            raise AttributeError("a bug")
        await pause()

    async def is_stalled() -> bool:
        await case.views.sweep(stalled_after=1)
        return bool(await case.views.ledger.list_stalls())

    await case.start((MAKE_THING, "a"), crash)
    await until(is_stalled)
    assert (await case.expect(SagaStatus.STALLED))["stall"]
    case.world.release("fix")
    await case.handle.cancel()
    await get_outcome(case.handle)
    await case.expect(SagaStatus.UNDONE, outcome="canceled")


async def test_views_agree_on_kept_saga(case: Case) -> None:
    await case.start((MAKE_THING, "a"), pause)
    await case.handle.execute_update(RunBody.wait_until_paused)
    await case.run("keep", "--note", "wanted", "--yes")
    await case.expect(SagaStatus.NOT_CLEAN)


async def test_views_agree_on_retried_step(case: Case) -> None:
    await case.get_stuck()
    await case.expect(SagaStatus.NEEDS_A_PERSON)
    await case.expect_in_workflow("needs a person")
    case.world.plan["unmake a"] = ["conflict"]
    await case.run("retry", "make_thing#1", code=3)
    await case.run("retry", "make_thing#1")
    await case.expect(SagaStatus.UNDONE)
    assert "stuck" not in await case.run("watch", code=1)


async def test_views_agree_on_resolved_step(case: Case) -> None:
    await case.get_stuck()
    case.world.take_away("a")
    await case.run("resolve", "make_thing#1", "--note", "deleted")
    await case.expect(SagaStatus.UNDONE)


async def test_views_agree_on_resolution_that_lookup_contradicts(case: Case) -> None:
    await case.get_stuck()
    await case.run("resolve", "make_thing#1", "--note", "deleted", code=3)
    await case.expect(SagaStatus.NOT_CLEAN)


async def test_views_agree_on_waived_step_of_undo(case: Case) -> None:
    case.world.plan["unmake a"] = ["conflict"]
    await case.finish((MAKE_THING, "a"), (MAKE_THING, "b"))
    await case.run("undo", "--yes", code=3)
    await case.expect(SagaStatus.NEEDS_A_PERSON)
    await case.expect_alert(SagaStatus.NEEDS_A_PERSON)
    await case.run("waive", "make_thing#1", "--note", "wanted")
    await case.expect(SagaStatus.NOT_CLEAN)
    await case.expect_alert(SagaStatus.NOT_CLEAN)


async def test_views_agree_on_confirmed_step(case: Case) -> None:
    await case.get_in_doubt()
    await case.run("confirm", "make_blind#1", "--result", '{"name": "a"}')
    await case.expect(SagaStatus.UNDONE)


async def test_views_agree_on_step_declared_absent(case: Case) -> None:
    await case.get_in_doubt()
    await case.run("absent", "make_blind#1")
    await case.expect(SagaStatus.UNDONE)


async def test_views_agree_on_reused_workflow_id(case: Case) -> None:
    await case.finish((MAKE_THING, "a"), fail=True)
    earlier = f"{case.handle.id}/{case.handle.first_execution_run_id}"
    again = await case.views.app.client.start_workflow(
        RunBody.run, id=case.handle.id, task_queue=case.views.app.queue
    )
    await get_outcome(again)
    assert f"rescind show {earlier}" in await case.run("show")
