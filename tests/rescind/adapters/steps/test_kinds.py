"""Each kind of write keeps the provider's books right under a lost response, and beside a second saga."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from temporalio import activity
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import (
    Create,
    CreateNamed,
    GetOrCreate,
    Increment,
    Overwrite,
    Saga,
    idempotency_key,
    undoable,
    undoable_remote,
)
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.agents import undoable_tool
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import SECOND, App, Body, call, get_outcome, pause
from tests.rescind.sagas import Handle, until

pytestmark = pytest.mark.ci


@dataclass
class Change:
    """A request object. Two sagas on one record differ in who has asked."""

    record: str
    value: str
    asked_by: str


class Taken(Exception):
    """The name exists already."""


class Provider:
    """Keeps the entries of each record by key. It loses its first response for a record with "lost" in its name."""

    def __init__(self) -> None:
        self.entries: dict[str, dict[str, str]] = {}
        self._answered: set[str] = set()

    def read(self, record: str) -> list[str]:
        return [*self.entries.get(record, {}).values()]

    def _respond(self, record: str) -> str:
        if "lost" in record and record not in self._answered:
            self._answered.add(record)
            raise ConnectionError
        return idempotency_key()

    async def add(self, request: Change) -> str:
        self.entries.setdefault(request.record, {})[idempotency_key()] = request.value
        return self._respond(request.record)

    async def find_by_key(self, request: Change) -> str | None:
        return next((key for key in self.entries.get(request.record, {}) if key == idempotency_key()), None)

    async def remove_entry(self, request: Change, key: str) -> None:
        self.entries[request.record].pop(key, None)

    async def create(self, request: Change) -> str:
        if self.read(request.record):
            raise Taken
        await self.add(request)
        return request.record

    async def ensure(self, request: Change) -> str:
        if not self.read(request.record):
            await self.add(request)
        return request.record

    async def find_by_name(self, request: Change) -> str | None:
        return request.record if self.read(request.record) else None

    async def drop(self, request: Change) -> None:
        self.entries.pop(request.record, None)

    async def put(self, request: Change) -> None:
        self.entries[request.record] = {"value": request.value}
        self._respond(request.record)

    async def get(self, request: Change) -> str:
        return (self.read(request.record) or ["default"])[0]


NAME = "records/{request.record}"
KINDS: dict[str, tuple[str, str, str, Callable[[Any], Any]]] = {
    "Create": ("add", "remove_entry", "find_by_key", lambda read: Create(lookup=read)),
    "CreateNamed": ("create", "drop", "find_by_name", lambda read: CreateNamed(NAME, lookup=read)),
    "GetOrCreate": ("ensure", "drop", "find_by_name", lambda read: GetOrCreate(NAME, lookup=read)),
    "Overwrite": ("put", "put", "get", lambda read: Overwrite(NAME, state=read, restores="request.value")),
    "Increment": ("add", "remove_entry", "find_by_key", lambda read: Increment(lookup=read)),
}
"""Each kind's call, compensation and read, and the kind for that read."""


def define_activity(method: Any) -> Any:
    """Return a function with the method's signature, because only a function can be marked as an activity."""

    async def run(*args: Any) -> Any:
        try:
            return await method(*args)
        except Taken as error:
            raise ApplicationError("the name is taken", type="Taken") from error

    run.__name__, run.__wrapped__, run.__annotations__ = method.__name__, method, method.__annotations__
    return activity.defn(run)


@asynccontextmanager
async def serve(app: App, declarer: str, kind: str, provider: Provider) -> AsyncIterator[Any]:
    """Declare the kind's step, run its workers, and yield a function that makes the step in a saga."""
    *names, make_kind = KINDS[kind]
    methods = [getattr(provider, name) for name in names]
    activities = {name: define_activity(getattr(provider, name)) for name in names}
    do, undo, read = map(activities.get, names)
    options = {"idempotent": kind != "CreateNamed", "undoes_remainder": kind != "Overwrite"}
    async with AsyncExitStack() as stack:
        if declarer == "undoable":
            undoable(do, undo=undo, writes=make_kind(methods[2]), rejected=["Taken"], **options)
            await stack.enter_async_context(app.serve(*activities.values(), cache=100))
            yield lambda _, change: call(do, change)
        elif declarer == "undoable_tool":
            own_undo = methods[0] if kind == "Overwrite" else methods[1]
            options |= {"refused": [Taken], "failed_if": lambda _: False}
            tool = undoable_tool(methods[0], undo=own_undo, writes=make_kind(methods[2]), **options)
            await stack.enter_async_context(app.serve(tools=[tool], cache=100))
            yield lambda saga, change: saga.step(tool, tool.request_type(request=vars(change)))
        else:
            if kind in ("Create", "Increment"):
                options |= {"lookup_by_key": True, "undo_args": lambda args, key: [args.request, key]}
            undoable_remote(do, undo=undo, writes=make_kind(read), rejected=["Taken"], **options)
            await stack.enter_async_context(app.serve(operations=True, cache=100))
            queue = f"{app.queue}-service"
            client = await Client.connect(app.address, namespace=app.namespace)
            await stack.enter_async_context(
                Worker(client, task_queue=queue, activities=[*activities.values()])
            )
            yield lambda _, change: call(do, change, task_queue=queue, schedule_to_close_timeout=120 * SECOND)


def write(step: Any, change: Change, ending: str) -> Body:
    async def body() -> None:
        async with Saga() as saga:
            await step(saga, change)
            if ending == "pause":
                await pause()
            if ending != "commit":
                raise ApplicationError("a later step failed", type="Later")
            await saga.commit(final=True)

    return body


async def wait_until_closed_or_queued(app: App, handle: Handle) -> None:
    async with Ledger(app.dsn, connections=1) as ledger:

        async def is_closed_or_queued() -> bool:
            locks = [lock for lock in await ledger.locks() if handle.id in lock.saga]
            return any(lock.state == "waiting" for lock in locks) or bool(
                (await handle.describe()).close_time
            )

        await until(is_closed_or_queued)


@pytest.mark.parametrize(
    ("declarer", "kind"),
    [
        (declarer, kind)
        for declarer in ("undoable", "undoable_tool", "undoable_remote")
        for kind in KINDS
        if (declarer, kind) != ("undoable_remote", "Overwrite")
    ],
)
async def test_kind_survives_a_lost_response_and_spares_a_second_sagas_work(app: App, declarer, kind) -> None:
    provider = Provider()
    lost, kept, shared, older = (
        f"{name} {app.queue}" for name in ("lost", "lost but kept", "shared", "older")
    )
    provider.entries[older] = {"value": "theirs"}

    async def roll_back_beside_a_commit() -> tuple[Any, Any]:
        first = await app.start_paused(write(step, Change(shared, "pro", "the customer"), "pause"))
        second = await app.start(write(step, Change(shared, "pro", "support"), "commit"))
        await wait_until_closed_or_queued(app, second)
        await first.signal("resume")
        return await get_outcome(first), await get_outcome(second)

    async with serve(app, declarer, kind, provider) as step:
        *outcomes, _ = await asyncio.gather(
            app.run(write(step, Change(lost, "pro", "ada"), "fail")),
            app.run(write(step, Change(kept, "pro", "ada"), "commit")),
            roll_back_beside_a_commit(),
            app.run(write(step, Change(older, "pro", "ada"), "fail")),
        )

    assert {record: provider.read(record) for record in (lost, kept, shared, older)} == {
        lost: ["default"] if kind == "Overwrite" else [],
        kept: ["pro"],
        shared: ["pro"],
        older: ["theirs"],
    }
    # An operator hears that the first saga's record stays, because the second one relies on it.
    assert outcomes == ["Later", None, ("UndoIncomplete" if kind == "GetOrCreate" else "Later", None)]


async def test_locked_get_or_create_spares_what_another_step_has_written_to_its_record(app: App) -> None:
    provider = Provider()
    ensure, drop, put = map(define_activity, (provider.ensure, provider.drop, provider.put))
    undoable(
        ensure, undo=drop, writes=GetOrCreate(NAME, lookup=provider.find_by_name), idempotent=True, lock=True
    )
    setter = Overwrite(NAME, state=provider.get, restores="request.value")
    undoable(put, undo=put, writes=setter, idempotent=True)
    async with app.serve(ensure, drop, put, cache=100):
        first = await app.start_paused(
            write(lambda _, change: call(ensure, change), Change(app.queue, "new", "ada"), "pause")
        )
        second = await app.start(
            write(lambda _, change: call(put, change), Change(app.queue, "edited", "bob"), "commit")
        )
        await wait_until_closed_or_queued(app, second)
        await first.signal("resume")
        assert [await get_outcome(first), await get_outcome(second)] == ["Later", None]
    assert provider.read(app.queue) == ["edited"]


async def test_saga_that_began_with_keywords_rolls_back_after_their_rewrite_as_a_kind(app: App) -> None:
    """A later saga with the kind still counts as relying on the record of the earlier one."""
    provider = Provider()
    ensure, drop = map(define_activity, (provider.ensure, provider.drop))
    keywords = {"lookup": provider.find_by_name, "lookup_by_key": False}
    keywords["effect_id"] = lambda args, _: f"records/{args.request.record}"
    own, shared = f"own {app.queue}", f"shared {app.queue}"

    def begin(record: str, ending: str) -> Body:
        return write(lambda _, change: call(ensure, change), Change(record, "pro", ending), ending)

    undoable(ensure, undo=drop, idempotent=True, **keywords)
    async with app.serve(ensure, drop):
        handles = [await app.start_paused(begin(record, "pause")) for record in (own, shared)]
    del UNDOABLE_ACTIVITIES["ensure"]
    undoable(ensure, undo=drop, idempotent=True, writes=GetOrCreate(NAME, lookup=provider.find_by_name))
    async with app.serve(ensure, drop):
        await app.run(begin(shared, "commit"))
        for handle in handles:
            await handle.signal("resume")
        assert [await get_outcome(handle) for handle in handles] == ["Later", "UndoIncomplete"]
    assert (provider.read(own), provider.read(shared)) == ([], ["pro"])
