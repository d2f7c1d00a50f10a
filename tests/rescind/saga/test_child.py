"""A saga as a step of another, on a real server: one saga, one seal, one undo in reverse order."""

import pytest

from rescind import SagaState
from tests.rescind.child_workflows import (
    WORKFLOWS,
    ChildSagaInput,
    CreatedThings,
    MakeCrowd,
    MakeFamily,
    MakePart,
    ParentSagaInput,
)
from tests.rescind.sagas import Sagas, eventually, get_undone_things
from tests.rescind.toy_world import World
from tests.support.app import define_worker

worker = define_worker(workflows=WORKFLOWS, autouse=True)


@pytest.mark.release
async def test_many_concurrent_children_are_cancelled_in_an_order_that_replays(
    sagas: Sagas, world: World
) -> None:
    """A task group cancels its tasks in any order."""
    steps = [f"step-{number}" for number in range(8)]
    world.plan |= {f"make {name}": ["held"] for name in steps} | {"make step-7": ["refuse"]}
    parts = [ChildSagaInput(things=[f"part-{number}"], wait=True) for number in range(8)]
    handle = await sagas.start(MakeCrowd.run, ParentSagaInput(world=world.name, parts=parts, before=steps))
    await sagas.until(handle, "activity_task_cancel_requested")
    world.release(*(f"make {name}" for name in steps))
    cause = await sagas.failure(handle)
    assert (cause.type, world.things) == ("SagaUndone", {})
    assert "step-7 is not allowed" in cause.message


NESTED = ChildSagaInput(things=["a"], child=ChildSagaInput(things=["b"], rest=ChildSagaInput(things=["c"])))
"""A child saga whose own child continues as new."""


async def test_steps_of_descendants_are_nested_and_sealed_with_the_root(sagas: Sagas, world: World) -> None:
    handle = await sagas.start(MakeFamily.run, ParentSagaInput(world=world.name, parts=[NESTED], after=[]))
    assert await handle.result() == ["a"]
    view = await sagas.view(handle)
    assert view.state is SagaState.SEALED
    assert {effect.key.split("/", 2)[2]: effect.seq for effect in view.effects} == {
        "make_thing#1": (1,),
        "MakePart#1/make_thing#1": (2, 1),
        "MakePart#1/MakePart#1/make_thing#1": (2, 2, 1),
        "MakePart#1/MakePart#1/make_thing#2": (2, 2, 2),
    }


@pytest.mark.parametrize(
    "parts",
    [
        [ChildSagaInput(things=["a", "b"]), ChildSagaInput(things=["c"])],
        pytest.param([NESTED], marks=pytest.mark.ci),
    ],
    ids=["concurrent", "nested"],
)
async def test_root_failure_undoes_completed_children_in_reverse_order(
    sagas: Sagas, world: World, parts: list[ChildSagaInput]
) -> None:
    family = ParentSagaInput(world=world.name, parts=parts, together=True, fail=True)
    handle = await sagas.start(MakeFamily.run, family)
    assert (await sagas.failure(handle)).type == "SagaUndone"
    assert (get_undone_things(world), world.things) == (["y", "c", "b", "a", "x"], {})
    assert (await sagas.view(handle)).state is SagaState.CLOSED


@pytest.mark.ci
async def test_failed_child_undoes_its_steps_before_root_unwinds(sagas: Sagas, world: World) -> None:
    """It undoes its own part first and fails; the root is undone after it."""
    world.plan["make c"] = ["refuse"]
    handle = await sagas.start(
        MakeFamily.run, ParentSagaInput(world=world.name, parts=[ChildSagaInput(things=["a", "b", "c"])])
    )
    cause = await sagas.failure(handle)
    assert cause.type == "SagaUndone"
    assert "c is not allowed" in cause.message
    assert (await sagas.failure(sagas.child(handle))).type == "SagaUndone"
    assert get_undone_things(world) == ["b", "a", "x"]


@pytest.mark.ci
async def test_root_continues_and_seals_after_catching_child_failure(sagas: Sagas, world: World) -> None:
    """Nothing of it is left, so the root goes on, and is sealed."""
    world.things["a"] = "wanted"
    world.plan["make c"] = ["refuse"]
    family = ParentSagaInput(world=world.name, parts=[ChildSagaInput(things=["a", "b", "c"])], instead=["d"])
    handle = await sagas.start(MakeFamily.run, family)
    await handle.result()
    assert sorted(world.things) == ["a", "d", "x", "y"]
    assert (await sagas.view(handle)).state is SagaState.SEALED
    assert await sagas.states(handle) == ["applied", "undone", "undone", "absent", "applied", "applied"]


async def test_incomplete_child_undo_stops_root_and_is_reported(sagas: Sagas, world: World) -> None:
    """The root can't go on; its report names what is left."""
    world.plan["make c"], world.plan["unmake b"] = ["refuse"], ["conflict"] * 9
    family = ParentSagaInput(world=world.name, parts=[ChildSagaInput(things=["a", "b", "c"])], instead=["d"])
    handle = await sagas.start(MakeFamily.run, family)
    report = await sagas.report(handle)
    assert [step.step for step in report.left] == ["MakePart#1/make_thing#2"]
    assert list(world.things) == ["b"]
    assert "make d" not in world.log


@pytest.mark.ci
async def test_failure_of_one_child_cancels_and_undoes_the_other(sagas: Sagas, world: World) -> None:
    world.plan["make b"] = ["refuse"]
    parts = [ChildSagaInput(things=["a"], wait=True), ChildSagaInput(things=["slower", "b"])]
    handle = await sagas.start(MakeFamily.run, ParentSagaInput(world=world.name, parts=parts, together=True))
    assert (await sagas.failure(handle)).type == "SagaUndone"
    assert world.things == {}
    await sagas.cancelled(sagas.child(handle))


@pytest.mark.ci
async def test_root_undoes_steps_of_terminated_child(sagas: Sagas, world: World) -> None:
    """It could not undo its part; the root can't go on, and undoes it."""
    parts = [ChildSagaInput(things=["a", "b"], wait=True)]
    handle = await sagas.start(MakeFamily.run, ParentSagaInput(world=world.name, parts=parts, instead=["d"]))
    await eventually(lambda: "b" in world.things)
    await sagas.child(handle).terminate()
    assert (await sagas.failure(handle)).type == "SagaUndone"
    assert get_undone_things(world) == ["b", "a", "x"]
    assert "make d" not in world.log


@pytest.mark.ci
async def test_child_failing_after_its_block_is_undone_and_root_continues(sagas: Sagas, world: World) -> None:
    """Its part is not sealed yet, so it is undone, and the root may go on."""
    parts = [ChildSagaInput(things=["a", "b"], fail_after=True)]
    handle = await sagas.start(MakeFamily.run, ParentSagaInput(world=world.name, parts=parts, instead=["d"]))
    await handle.result()
    assert sorted(world.things) == ["d", "x", "y"]
    assert get_undone_things(world) == ["b", "a"]
    assert (await sagas.view(handle)).state is SagaState.SEALED


@pytest.mark.ci
async def test_savepoint_undoes_every_page_of_a_completed_child(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The seal then no longer expects the child's steps."""
    monkeypatch.setattr("rescind._core.worker.internal._saga_activities._MAX_CHILD_PAGE", 2)
    parts = [ChildSagaInput(things=["a", "b", "c"])]
    family = ParentSagaInput(world=world.name, parts=parts, savepoint=True, instead=["d"], after=[])
    handle = await sagas.start(MakeFamily.run, family)
    await handle.result()
    assert (sorted(world.things), get_undone_things(world)) == (["d", "x"], ["c", "b", "a"])
    assert (await sagas.view(handle)).state is SagaState.SEALED


@pytest.mark.ci
async def test_child_workflow_started_alone_runs_its_own_saga(sagas: Sagas, world: World) -> None:
    """It has a saga of its own, and answers with its plain result."""
    handle = await sagas.start(MakePart.run, ChildSagaInput(things=["a"], world=world.name))
    assert await handle.result() == CreatedThings(things=("a",))
    assert (await sagas.view(handle)).state is SagaState.SEALED
