"""A workflow's id is anybody's text, and everything that is done with a saga finds it by that."""

import pytest

from rescind import Outcome, SagaState
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.protocol._system_workflows import undo_id
from tests.rescind.recovery.conftest import Look, Undo
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World
from tests.support.cases import one_quick

pytestmark = pytest.mark.usefixtures("toy_worker")

ODD = {
    "comma": "orders 17, 18",
    "braces": '{"order": 17}',
    "backslash": "a\\b\\",
    "quotes": 'it\'s "hi"',
    "newline": "a\nb\tc",
    "slashes": "a//b/",
    "long": "ä" * 127,
}
"""On PostgreSQL and MySQL a workflow's id has 255 bytes at most."""


@pytest.fixture(params=one_quick(ODD))
def workflow_id(request: pytest.FixtureRequest) -> str:
    return ODD[request.param]


async def test_saga_that_fails(sagas: Sagas, world: World, workflow_id: str) -> None:
    """It is undone, and nothing of it is missed in the ledger."""
    plan = Plan(world=world.name, things=["a", "b"], fail=True)
    handle = await sagas.start(MakeThings.run, plan, id=workflow_id)
    assert (await sagas.report(handle)).outcome is Outcome.UNDONE
    report = build_report_from_ledger(await sagas.view(handle))
    assert (report.saga, report.outcome) == (
        f"{workflow_id}/{handle.first_execution_run_id}",
        Outcome.UNDONE,
    )
    assert world.things == {}


async def test_saga_that_is_terminated(sagas: Sagas, world: World, look: Look, workflow_id: str) -> None:
    """The sweeper takes it back, also when its id belongs to another workflow by now."""
    handle = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["a", "b"], wait=1), id=workflow_id
    )
    await eventually(lambda: len(world.things) == 1)
    await handle.terminate()
    later = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["later"], wait=0), id=workflow_id
    )
    saga = f"{workflow_id}/{handle.first_execution_run_id}"
    swept = await look()
    assert saga in swept.undoing, swept
    undo = sagas.client.get_workflow_handle_for(MakeThings.run, undo_id(saga))
    await undo.result()
    assert (await sagas.view(handle)).state is SagaState.CLOSED
    await later.signal(MakeThings.go)
    await later.result()
    assert list(world.things) == ["later"]


async def test_saga_that_is_undone_afterwards(
    sagas: Sagas, world: World, undo: Undo, workflow_id: str
) -> None:
    """All of it, after one of its steps."""
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"]), id=workflow_id)
    await handle.result()
    await (await undo(handle, "make_thing#2")).result()
    assert list(world.things) == ["a"]
    await (await undo(handle)).result()
    assert world.things == {}
