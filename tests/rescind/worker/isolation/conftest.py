"""A worker for scripted sagas, with few slots and connections and no sweeper, in its own namespace."""

import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from temporalio.client import WorkflowFailureError
from temporalio.worker import Worker

from rescind.ledger import Ledger
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.sagas import Handle, Sagas, until
from tests.rescind.worker.isolation.club import ACTIVITIES, MEMBERS, TOOLS, Member
from tests.rescind.worker.isolation.scripted import LateReward, Script, Scripted
from tests.support.app import ConnectApp


@dataclass
class Club(Sagas):
    """Runs scripted sagas on one member."""

    name: str = field(default_factory=lambda: uuid.uuid4().hex)

    @property
    def member(self) -> Member:
        return MEMBERS[self.name]

    @property
    def resource(self) -> str:
        return f"club/{self.name}"

    async def launch(
        self, *commands: str, lock: bool = False, restart: Handle | None = None, **options: Any
    ) -> Handle:
        options.setdefault("locks", [self.resource] * lock)
        script = Script(member=self.name, commands=list(commands), **options)
        return await self.start(Scripted.run, script, id=restart.id if restart else f"club-{uuid.uuid4()}")

    async def hold(self, *commands: str, **options: Any) -> Handle:
        """Start a saga and wait until it has run the commands."""
        handle = await self.launch(*commands, **options)
        await until(lambda: handle.query(Scripted.is_idle))
        return handle

    async def queue(self, *commands: str, **options: Any) -> Handle:
        """Start a saga and wait until it is queued for a lock."""
        handle = await self.launch(*commands, **options)
        await until(lambda: self.is_waiting(handle))
        return handle

    async def is_waiting(self, handle: Handle) -> bool:
        saga = await self.saga_id(handle)
        locks = await self.ledger.locks(saga.partition("/")[0])
        return any(lock.saga == saga and lock.state == "waiting" for lock in locks)

    async def end(self, handle: Handle, *commands: str) -> str:
        """Send commands, and return `completed` or the type of the workflow's failure."""
        for command in commands:
            await handle.signal(Scripted.send, command)
        try:
            await handle.result()
        except WorkflowFailureError as error:
            return getattr(error.cause, "type", None) or type(error.cause).__name__
        return "completed"

    async def run(self, *commands: str, **options: Any) -> str:
        return await self.end(await self.launch(*commands, **options))

    async def undo(self, handle: Handle) -> Handle:
        saga = f"{handle.id}/{handle.first_execution_run_id}"
        params = UndoSagaInput(
            saga=saga, who="anna", why="returned", committed=True, task_queue=self.task_queue
        )
        return await start_undo(self.client, params, join=True)


@pytest.fixture(scope="module")
async def club_worker(connect_app: ConnectApp) -> AsyncIterator[Worker]:
    client = await connect_app(TOOLS.values(), own_namespace="club", ledger_connections=2, quick_steps=True)
    async with Worker(
        client,
        task_queue="club",
        workflows=[Scripted, LateReward],
        activities=ACTIVITIES,
        max_concurrent_activities=2,
        max_cached_workflows=0,
    ) as worker:
        yield worker


@pytest.fixture
def club(club_worker: Worker, ledger: Ledger) -> Club:
    return Club(club_worker.client, ledger, club_worker.task_queue)
