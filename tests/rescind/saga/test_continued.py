"""A saga that continues as new, on a real server: one saga with one set of keys over several runs."""

import json

import psycopg
import pytest

from rescind import SagaState
from tests.rescind.continued_workflows import WORKFLOWS, MakeInStages, Stages
from tests.rescind.sagas import Sagas, eventually, get_undone_things, until
from tests.rescind.toy_world import World
from tests.support.app import define_worker

pytestmark = pytest.mark.ci

THREE = [["a", "b"], ["c", "d"], ["e"]]


worker = define_worker(workflows=WORKFLOWS, autouse=True)


async def test_saga_over_three_runs_shares_keys_and_seals_once(sagas: Sagas, world: World) -> None:
    """The header accounts for read-only, absent and no-op steps, and has no requests."""
    world.things["a"], world.plan["make c"] = "wanted", ["refuse"]
    handle = await sagas.start(MakeInStages.run, Stages(world=world.name, things=THREE, catch=True))
    assert await handle.result() == "done"
    view = await sagas.view(handle)
    assert (view.state, sorted(world.things)) == (SagaState.SEALED, ["a", "b", "d", "e"])
    assert [(effect.key.rpartition("/")[2], effect.seq) for effect in view.effects] == [
        (f"make_thing#{n}", (n,)) for n in range(1, 6)
    ]
    started = (await sagas.client.get_workflow_handle(handle.id).fetch_history()).events[0]
    assert json.loads(
        started.workflow_execution_started_event_attributes.header.fields["rescind-saga"].data
    ) == {
        "steps": 4,
        "numbers": {"count": 2, "make_thing": 4},
        "gone": {"count": [[1, 2]], "make_thing": [[3, 3]]},
        "idle": {"make_thing": [[1, 1]]},
    }


async def test_failure_in_last_run_undoes_steps_of_all_runs(sagas: Sagas, world: World) -> None:
    """A no-op of an earlier run is neither compensated nor taken for a lost record."""
    world.things["a"], world.plan["make e"] = "wanted", ["refuse"]
    handle = await sagas.start(MakeInStages.run, Stages(world=world.name, things=THREE))
    report = await sagas.report(handle)
    assert (world.things, get_undone_things(world)) == ({"a": "wanted"}, ["d", "c", "b"])
    assert (report.outcome, report.failed_at, report.tally.steps) == ("undone", "make_thing#5", 5)
    assert (await sagas.view(handle)).state is SagaState.CLOSED


async def test_cancellation_in_later_run_undoes_steps_of_all_runs(sagas: Sagas, world: World) -> None:
    """Everything of every run is undone, and the workflow is CANCELED."""
    handle = await sagas.start(MakeInStages.run, Stages(world=world.name, things=THREE, wait=True))
    await eventually(lambda: "e" in world.things)
    newest = sagas.client.get_workflow_handle(handle.id)
    await newest.cancel()
    await sagas.cancelled(newest)
    assert world.things == {}
    assert get_undone_things(world) == ["e", "d", "c", "b", "a"]


@pytest.mark.parametrize("mistake", ["running", "savepoint", "commit"])
async def test_unsafe_continue_as_new_is_rejected_and_saga_undone(
    sagas: Sagas, world: World, mistake: str
) -> None:
    handle = await sagas.start(
        MakeInStages.run, Stages(world=world.name, things=[["a"], []], mistake=mistake)
    )
    assert (await sagas.failure(handle)).cause.type == "SagaRefused"
    assert (world.things, (await sagas.view(handle)).state) == ({}, SagaState.CLOSED)


@pytest.mark.parametrize("skip", ["saga", "fail"])
async def test_run_that_skips_inherited_saga_fails_and_undoes_it(
    sagas: Sagas, world: World, skip: str
) -> None:
    handle = await sagas.start(MakeInStages.run, Stages(world=world.name, things=[["a"], []], skip=skip))
    assert ((await sagas.failure(handle)).type, world.log) == ("SagaUndone", ["make a", "unmake a"])


async def test_earlier_run_step_missing_from_ledger_is_in_doubt(
    sagas: Sagas, world: World, stack_environment: dict[str, str]
) -> None:
    """A step of an earlier run of which the ledger knows nothing is in doubt; the rest is undone, and it is said."""

    async def are_steps_recorded() -> bool:
        return "c" in world.things and await sagas.states(handle) == ["applied"] * 3

    stages = Stages(world=world.name, things=[["a", "b"], ["c"]], wait=True, fail=True)
    handle = await sagas.start(MakeInStages.run, stages)
    await until(are_steps_recorded)
    saga = await sagas.saga_id(handle)
    with psycopg.connect(stack_environment["RESCIND_LEDGER_ADMIN_DSN"]) as admin:
        admin.execute("delete from rescind.effect where saga = %s and seq in ('{2}', '{3}')", (saga,))
    await sagas.client.get_workflow_handle(handle.id).signal(MakeInStages.go)
    cause = await sagas.failure(handle)
    assert cause.type == "UndoIncomplete"
    assert {step.state for step in (await sagas.report(handle)).left} == {"in_doubt"}
    assert sorted(world.things) == ["b", "c"]
