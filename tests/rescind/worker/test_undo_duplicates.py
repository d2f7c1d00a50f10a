"""How often an undo is called: once for each effect, and never where it is of no use."""

import pytest

from rescind import Outcome
from rescind._core._timings import TIMINGS
from rescind.ledger import UnresolvedReason
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Handle, Sagas
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

task_queue = define_task_queue(workflows=[MakeThings], max_cached_workflows=0)


async def how_open(sagas: Sagas, handle: Handle) -> UnresolvedReason:
    """How the saga's one step came to a person; its reconciliation is ended."""
    saga = await sagas.ledger.open_effects(await sagas.saga_id(handle))
    reconciliation = f"rescind-reconcile/{handle.id}/{handle.first_execution_run_id}"
    await sagas.client.get_workflow_handle(reconciliation).terminate()
    assert saga is not None
    return saga.effects[0].how


async def test_effect_that_the_lookup_keeps_finding_is_undone_once_and_escalated(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(TIMINGS, "default_verify_seconds", 1)
    world.plan["make a"], world.plan["find a"] = ["lose_reply"], ["still"] * 99
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], fail=True))
    report = await sagas.report(handle)
    assert report.outcome is Outcome.INCOMPLETE
    assert world.log.count("unmake a") == 1
    assert await how_open(sagas, handle) is UnresolvedReason.FAILED


async def test_undo_skips_lookup_when_every_attempt_has_reported(sagas: Sagas, world: World) -> None:
    """Nothing can have happened beside what is known: one undo, whatever the lookup would say."""
    world.plan["find a"] = ["still"] * 99
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], fail=True))
    assert (await sagas.report(handle)).outcome is Outcome.UNDONE
    assert world.log == ["make a", "unmake a"]


async def test_rejected_undo_is_escalated_without_retry(sagas: Sagas, world: World) -> None:
    """For good: it is called once, and a person is told at once, in the provider's words."""
    world.plan["unmake a"] = ["refuse"] * 99
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], fail=True))
    report = await sagas.report(handle)
    assert (report.outcome, report.steps[0].error) == (
        Outcome.INCOMPLETE,
        "it is too late to give a back",
    )
    assert world.log.count("unmake a") == 1
    assert await how_open(sagas, handle) is UnresolvedReason.FINAL
