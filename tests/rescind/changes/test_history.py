"""Sagas of separate workflows form one history if their IDs share a prefix."""

import uuid

import pytest
from temporalio import workflow
from temporalio.worker import Worker

from rescind import Saga
from rescind.history import (
    HistoryQuery,
    UndoChangesInput,
    UndoChangesResult,
    fetch_changes,
    undo_changes,
)
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Sagas, get_undone_things
from tests.rescind.toy_world import World
from tests.support.app import ConnectApp, define_client

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy


@workflow.defn
class MakeOne:
    """Commits one step, or none for an empty name."""

    @workflow.run
    async def run(self, request: toy.MakeThing) -> None:
        async with Saga() as saga:
            if request.name:
                await saga.step(toy.MAKE_THING, request)
            await saga.commit()


@workflow.defn
class UndoSome:
    """Undoes changes."""

    @workflow.run
    async def run(self, params: UndoChangesInput) -> UndoChangesResult:
        return await undo_changes(params)


class History:
    """Four changes named after their things, and a saga without steps."""

    def __init__(self, sagas: Sagas) -> None:
        self.sagas, self.prefix, self.namespace = sagas, f"log-{uuid.uuid4()}/", ""

    async def fill(self, world: World) -> None:
        names = {"a": "a", "a-1": "a-1", "b": "b", "bb": "", "c": "c"}
        for change, name in names.items():
            request = toy.MakeThing(world=world.name, name=name)
            handle = await self.sagas.start(MakeOne.run, request, id=self.prefix + change)
            await handle.result()
        self.namespace = (await self.sagas.saga_id(handle)).partition("/")[0]

    async def read(self, **query) -> tuple[dict[str, str], bool]:
        page = await fetch_changes(
            self.sagas.ledger, self.namespace, HistoryQuery(prefix=self.prefix, **query)
        )
        return {change.id: change.state for change in page.changes}, page.has_more

    async def undo(self, **selection) -> list[tuple[str, str]]:
        params = UndoChangesInput(prefix=self.prefix, who="anna", why="test", **selection)
        result = await (await self.sagas.start(UndoSome.run, params)).result()
        return [(change.id, change.status) for change in result.changes]


pytestmark = pytest.mark.ci

client = define_client(toy.TOOLS, own_namespace="history")
task_queue = define_task_queue(workflows=[MakeOne, UndoSome])


@pytest.fixture
async def history(sagas: Sagas, world: World) -> History:
    filled = History(sagas)
    await filled.fill(world)
    return filled


async def test_pages_and_selections(history: History) -> None:
    """An ID that is the start of another selects only its own change."""
    assert await history.read(limit=2) == ({"c": "applied", "b": "applied"}, True)
    assert await history.read(before="b") == ({"a": "applied", "a-1": "applied"}, False)
    assert await history.read(since="b") == ({"c": "applied"}, False)
    assert await history.read(changes=["a", "bb", "x"]) == ({"a": "applied"}, False)


async def test_undo_since_a_marker(history: History, world: World) -> None:
    """Newer changes go first, a dry run and a repetition change nothing, and an unknown ID stops everything."""
    assert await history.undo(since="az", dry_run=True) == [("c", "ready"), ("b", "ready")]
    assert await history.undo(changes=["c", "x"]) == [("x", "rejected"), ("c", "skipped")]
    assert get_undone_things(world) == []
    assert await history.undo(since="az") == [("c", "undone"), ("b", "undone")]
    assert await history.undo(changes=["b"]) == [("b", "already_undone")]
    assert get_undone_things(world) == ["c", "b"]
    assert (await history.read(limit=3))[0] == {"c": "undone", "b": "undone", "a": "applied"}


async def test_dry_run_lists_steps_that_no_lookup_has_checked(history: History, world: World) -> None:
    world.plan["find c"] = ["fail"]
    params = UndoChangesInput(prefix=history.prefix, who="anna", why="test", since="az", dry_run=True)
    result = await (await history.sagas.start(UndoSome.run, params)).result()
    assert [(change.id, len(change.unverified)) for change in result.changes] == [("c", 1), ("b", 0)]


@pytest.mark.release
async def test_no_system_worker(sagas: Sagas, world: World, connect_app: ConnectApp) -> None:
    """The undo is rejected instead of waiting for one."""
    sagas.client = await connect_app(toy.TOOLS, own_namespace="alone", operations=False)
    async with Worker(sagas.client, task_queue=sagas.task_queue, workflows=[MakeOne, UndoSome]):
        history = History(sagas)
        await history.fill(world)
        assert await history.undo(changes=["c"]) == [("c", "rejected")]
    assert get_undone_things(world) == []
