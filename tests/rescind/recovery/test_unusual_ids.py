"""A workflow's id is anybody's text, and everything that is done with a saga finds it by that."""

import pytest

from rescind import Outcome
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.protocol._system_workflows import undo_id
from tests.rescind.recovery.conftest import Look, Undo, get_saga
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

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


@pytest.mark.parametrize(
    "workflow_id",
    [
        pytest.param(text, id=name, marks=() if name in ("quotes", "long") else pytest.mark.release)
        for name, text in ODD.items()
    ],
)
async def test_saga_is_undone_by_its_workflow_the_sweeper_and_an_operator(
    sagas: Sagas, world: World, look: Look, undo: Undo, workflow_id: str
) -> None:
    """The three sagas reuse one workflow ID."""
    failed = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["a"], fail=True), id=workflow_id
    )
    assert (await sagas.report(failed)).outcome is Outcome.UNDONE
    assert build_report_from_ledger(await sagas.view(failed)).saga == get_saga(failed)

    terminated = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["b"], wait=1), id=workflow_id
    )
    await eventually(lambda: "b" in world.things)
    await terminated.terminate()
    later = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["c", "d"], wait=0), id=workflow_id
    )
    assert (await look()).undoing == [get_saga(terminated)]
    await sagas.client.get_workflow_handle(undo_id(get_saga(terminated))).result()

    await later.signal(MakeThings.go)
    await later.result()
    await (await undo(later, "make_thing#2")).result()
    assert list(world.things) == ["c"]
