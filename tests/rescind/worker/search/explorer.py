"""Lists and runs the lives of one declaration."""

from collections.abc import AsyncIterator, Sequence

from tests.rescind.worker.search.conversation import Conversation, Node
from tests.rescind.worker.search.declarations import Declaration, Shape, get_depth, list_shapes
from tests.rescind.worker.search.engine import Engine
from tests.rescind.worker.search.life import Ending, Life
from tests.rescind.worker.search.plain_saga import PlainSaga
from tests.rescind.worker.search.recording import Recording
from tests.rescind.worker.search.script import Script
from tests.rescind.worker.search.workflows import Worker, Workflows
from tests.rescind.worker.search.world import World


class Explorer:
    """Runs lives with at most `depth` disturbances, or else the usual number, and finds their twins."""

    def __init__(
        self, engine: Engine, declaration: Declaration, depth: int | None, recording: Recording
    ) -> None:
        self._engine, self._declaration, self._depth, self._recording = engine, declaration, depth, recording
        self._worker = Worker(engine, declaration)
        self._tree = Node()

    async def search(self) -> AsyncIterator[Life]:
        """Yield every life, including the recorded scripts that the search itself no longer reaches."""
        await self._warm_up()
        for shape in list_shapes(self._declaration):
            pending: list[tuple[str, ...]] = [()]
            reached = set()
            while pending:
                entries = pending.pop()
                reached.add(entries)
                world = await self._run(shape, entries)
                pending += [(*entries, entry) for entry in world.script.branches]
                yield self._describe(world, entries)
            for entries in self._recording.list_scripts(shape, self._get_depth(shape)):
                if entries not in reached:
                    yield self._describe(await self._run(shape, entries), entries)

    async def replay(self, shape: Shape, entries: Sequence[str], trace: list[str]) -> Life:
        """Run one life, and add its events to `trace`."""
        await self._warm_up()
        world = self._create_world(shape, entries)
        await Workflows(self._worker, Conversation(self._engine, world, Node(), trace)).run()
        return self._describe(world, entries)

    async def _warm_up(self) -> None:
        """An earlier release learns whether a lookup reads its key, so the first life would differ from the others."""
        self._engine.drop_snapshots()
        world = self._create_world(list_shapes(self._declaration)[0], ())
        await Workflows(self._worker, Conversation(self._engine, world, Node())).run()

    def _get_depth(self, shape: Shape) -> int:
        return get_depth(self._declaration, shape) if self._depth is None else self._depth

    def _create_world(self, shape: Shape, entries: Sequence[str]) -> World:
        return World(self._declaration, shape, Script(entries, self._get_depth(shape)))

    async def _run(self, shape: Shape, entries: Sequence[str]) -> World:
        try:
            world = self._create_world(shape, entries)
            if not self._tree.replay(world):
                world = self._create_world(shape, entries)
                await Workflows(self._worker, Conversation(self._engine, world, self._tree)).run()
        except Exception as error:
            error.add_note(f"The life is: {self._declaration} {shape} {' '.join(entries)}")
            raise
        return world

    def _describe(self, world: World, entries: Sequence[str]) -> Life:
        was_resolved = "refund:operator" in world.events
        has_twin = world.script.disturbances <= get_depth(self._declaration, world.shape)
        return Life(
            declaration=self._declaration,
            shape=world.shape,
            script=list(entries),
            events=world.events,
            ending=Ending(
                world.script.disturbances, world.read_books(), world.result, world.alerts, was_resolved
            ),
            plain_books=PlainSaga(self._create_world(world.shape, entries)).run(),
            twin=self._recording.find_twin(world.shape, entries) if has_twin else None,
            is_recorded=self._recording.has_script(world.shape, entries),
        )
