"""An operator policy also governs the decisions about a step that has failed past the pivot."""

import pytest

from tests.rescind.identity.test_decisions import (
    explain_rejection,
    list_authors,
    rescind,
    send,
    start,
    wait_for_request,
)
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World

__all__ = ["rescind"]

pytestmark = pytest.mark.release


@pytest.mark.parametrize(
    ("verb", "words"), [("approve", []), ("confirm", ["make_blind#1", "--result", '{"name": "manual"}'])]
)
async def test_decision_needs_a_permitted_operator(
    sagas: Sagas, rescind, world: World, verb: str, words: list[str]
) -> None:
    world.plan["make make_blind"] = ["refuse"]
    handle = await start(sagas, world, "make_thing", "make_blind", pivot="make_thing")
    await wait_for_request(sagas, handle)
    assert "no proof" in await explain_rejection(send(handle, "approve", "make_blind#1", None))
    assert (await rescind("cleo", verb, handle.id, *words)).code == 2
    assert (await rescind("ben", verb, handle.id, *words)).code == 0
    await handle.result()
    assert world.makes["make_blind"] == (verb == "approve")
    assert [who for _, who, _ in await list_authors(sagas, handle)] == ["ben@example.com"]


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_resume_needs_an_approver(sagas: Sagas, rescind, world: World, is_stopped: bool) -> None:
    world.plan["make make_blind"] = ["refuse"]
    handle = await start(sagas, world, "make_thing", "make_blind", pivot="make_thing")
    await wait_for_request(sagas, handle)
    if is_stopped:
        await handle.terminate()
    assert ((await rescind("cleo", "resume", handle.id, "--yes")).code, world.makes["make_blind"]) == (2, 0)
    assert (await rescind("ben", "resume", handle.id, "--yes")).code == 0
    await sagas.client.get_workflow_handle(handle.id).result()
    assert [who for _, who, _ in await list_authors(sagas, handle)] == ["ben@example.com"]
