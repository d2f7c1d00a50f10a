"""Decisions that operators correct, and holds, through the reconciliation's Updates."""

import asyncio

import pytest
from temporalio.client import WorkflowUpdateFailedError

from rescind import Outcome, RecordState, SagaState
from rescind._core.ledger._report import build_report_from_ledger
from rescind.cli._tables import format_step_line
from tests.rescind.child_workflows import WORKFLOWS, ChildSagaInput, MakeFamily, ParentSagaInput
from tests.rescind.namespaces import define_task_queue
from tests.rescind.reconciliation.driver import B, ReconciliationDriver
from tests.rescind.sagas import until_called
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

task_queue = define_task_queue(workflows=[MakeThings, *WORKFLOWS])


async def test_disputed_resolve_is_no_all_clear_and_can_be_retried_during_its_alert(
    desk: ReconciliationDriver, world: World, monkeypatch
) -> None:
    """The channel is slow, so the retry arrives while the reconciliation is closing."""
    handle = await desk.leave_unresolved(world, b=["conflict"])
    await desk.alerts(handle, 1)
    assert (await desk.send_action(handle, "look_up", B)).disagreement
    assert await desk.journal(handle, "resolve") == []
    monkeypatch.setattr(desk.pager, "gate", gate := asyncio.Event())

    await desk.send_action(handle, "resolve", B, note="deleted it")
    disputed = (await desk.alerts(handle, 2))[-1]
    answer = await desk.send_action(handle, "retry", B, who="bert")
    gate.set()
    await desk.wait_until_closed(handle)

    cleared = (await desk.alerts(handle, 3))[-1]
    assert ([line.step for line in disputed.effects], "all resolved" in disputed.headline) == ([B], False)
    assert (cleared.effects, "all resolved" in cleared.headline, cleared.key == disputed.key) == (
        [],
        True,
        False,
    )
    assert (answer.state, world.things) == (RecordState.UNDONE, {})
    assert (await desk.read_ledger_report(handle)).outcome is Outcome.UNDONE
    decisions = [(entry["who"], entry["verdict"]) for entry in await desk.journal(handle, "resolve")]
    assert decisions == [("anna", "done"), ("bert", "reopen"), ("bert", "retry")]


async def test_waiver_must_be_reopened_before_a_retry(desk: ReconciliationDriver, world: World) -> None:
    """A retry that races a colleague's waiver must not remove what they chose to keep."""
    handle = await desk.leave_unresolved(world, a=["conflict"], b=["conflict"])
    await desk.send_action(handle, "waive", B, note="they keep it")

    assert "closed" in await desk.get_rejection(handle, "retry", {"step": B, "who": "bert"})
    assert (await desk.send_action(handle, "reopen", B, note="wrong order")).state is RecordState.STUCK
    await desk.send_action(handle, "retry", B)

    assert list(world.things) == ["a"]


async def test_hold_during_a_rollback_applies_only_to_a_started_undo(
    desk: ReconciliationDriver, world: World
) -> None:
    """The hold reports the attempt in flight. The earlier step cannot be held, and the rollback continues with it."""
    world.plan["unmake a"] = ["held"]
    handle = await desk.start(MakeThings.run, Plan(world=world.name, things=["b", "a"], fail=True))
    await until_called(world, "unmake a")

    with pytest.raises(WorkflowUpdateFailedError):
        await desk.send_action(handle, "hold", "make_thing#1", seconds=3600)
    await desk.send_action(handle, "hold", "make_thing#2", seconds=3600)
    waiting, held = (await desk.read_ledger_report(handle)).steps
    world.release("unmake a")

    assert (waiting.hold, held.hold.who, bool(held.hold.in_flight_until)) == (None, "anna", True)
    await desk.failure(handle)
    assert world.things == {}


async def test_automatic_retry_resumes_when_the_hold_expires(
    desk: ReconciliationDriver, world: World
) -> None:
    """No scheduled retry is due for a day."""
    handle = await desk.leave_unresolved(world, b=["fail"] * 3)
    await desk.send_action(handle, "hold", B, seconds=3600)
    assert "anna" in await desk.get_rejection(handle, "retry", {"step": B, "who": "bert"})
    assert "held by anna" in await desk.details(handle)
    assert list(world.things) == ["b"]

    await desk.send_action(handle, "hold", B, seconds=1)
    await desk.wait_until_closed(handle)

    assert world.things == {}


async def test_root_rolls_back_after_a_step_of_its_child_was_waived(
    desk: ReconciliationDriver, world: World
) -> None:
    world.plan |= {"make c": ["refuse"], "unmake b": ["conflict"], "unmake a": ["held"]}
    family = ParentSagaInput(
        world=world.name, before=["w", "x"], parts=[ChildSagaInput(things=["a", "b", "c"])]
    )
    handle = await desk.start(MakeFamily.run, family)
    await until_called(world, "unmake a")

    await desk.send_action(handle, "waive", "MakePart#1/make_thing#2", note="they keep it")
    world.release("unmake a")

    report = await desk.report(handle)
    assert (report.outcome, list(world.things)) == (Outcome.LEFT, ["b"])
    view = await desk.view(handle)
    assert (view.state, view.epoch) == (SagaState.CLOSED, 0)
    [waived] = build_report_from_ledger(view).left
    assert ("name=b" in waived.summary, "✓" in format_step_line(waived)) == (True, False)
