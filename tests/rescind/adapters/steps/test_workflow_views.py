"""What a workflow's own views show: the values that they mask, and the grades of steps that ran elsewhere."""

import asyncio
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

import pytest
from pydantic import BaseModel, Field
from temporalio import activity, workflow
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.exceptions import ApplicationError

from rescind import Grade, Retries, Saga, SagaReport, Sensitive, StepFailed, get_saga_report, undoable
from rescind._core.contract._sensitive import find_names_in_values
from rescind._core.protocol._formatting import mask_stored_request
from rescind.ledger import Ledger
from rescind.saga import QUERY
from tests.rescind import toy_world as toy
from tests.rescind.adapters.steps.app import BODIES, App, Body, RunBody, call, get_outcome, in_saga, pause

NUMBER = "4242424242424242"


@dataclass
class Method:
    """A base class without sensitive fields."""

    kind: str


@dataclass
class Card(Method):
    """Adds one."""

    number: Sensitive[str]


class Wallet(BaseModel):
    """Holds values of any type."""

    content: Any = Field(default=None, serialization_alias="items")


class Pin(NamedTuple):
    """Its members have no names in JSON."""

    digits: Sensitive[str]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ([Method("cash"), {"number": NUMBER}], set()),
        ([{"cards": [Wallet(content=(Card("card", NUMBER),))]}], {"number"}),
        ([Wallet(content=Pin("1234"))], {"content", "items"}),
        (["a", "b", Pin("1234")], {"rest"}),
    ],
)
def test_sensitive_names_come_from_values_at_any_depth(values: list[object], expected: set[str]) -> None:
    assert find_names_in_values(("first", "rest"), values) == expected


@pytest.mark.ci
async def test_field_that_only_the_arguments_type_marks_is_masked(app: App) -> None:
    @activity.defn
    async def charge(order: str, method: Any) -> None:
        if order == "declined":
            raise ApplicationError(f"declined {method['number']}", non_retryable=True)

    @activity.defn
    async def refund(method: Any) -> None:
        raise ApplicationError(f"cannot refund {method['number']}", non_retryable=True)

    async def body() -> None:
        for order in ("accepted", "declined"):
            await call(charge, order, Card("card", NUMBER))

    undoable(
        charge,
        undo=refund,
        idempotent=True,
        undo_retries=Retries(maximum_attempts=1),
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(charge, refund, cache=10), Ledger(app.dsn) as ledger:
        handle = await app.start(in_saga(body))
        assert await get_outcome(handle) == "UndoIncomplete"
        details = await handle.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
        report = await get_saga_report(handle)
        (saga,) = await ledger.sagas_of(handle.id)
        effects = (await ledger.show(saga.id)).effects
    stored = [(mask_stored_request(effect.request, effect.origin), effect.error) for effect in effects]
    for text in map(str, (details.current_details, report, *stored)):
        assert ("•••" in text, NUMBER in text) == (True, False), text


def block(work: Callable[[Saga], Any], *, fails: bool = False) -> Body:
    async def body() -> None:
        async with Saga() as saga:
            with suppress(StepFailed):
                await work(saga)
            if fails:
                raise ApplicationError("a later step failed")
            await saga.commit()

    return body


def child(work: Callable[[Saga], Any]) -> Callable[[Saga], Any]:
    BODIES[name := str(uuid.uuid4())] = block(work)
    return lambda saga: saga.child(RunBody.run, None, id=name)


@pytest.mark.release
async def test_residue_of_children_earlier_runs_and_savepoints_is_in_every_view(app: App, world) -> None:
    async def make(saga: Saga) -> None:
        name = workflow.uuid4().hex[:8]
        world.plan.setdefault(f"unmake {name}", ["scratch"])
        await saga.step(toy.MAKE_THING, toy.MakeThing(world=world.name, name=name))

    async def undo_to_mark(saga: Saga) -> None:
        mark = saga.mark()
        await make(saga)
        await saga.undo_to(mark)

    async def fail(saga: Saga) -> None:
        await make(saga)
        raise ApplicationError("no courier")

    async def continue_once(saga: Saga) -> None:
        if not workflow.info().continued_run_id:
            await undo_to_mark(saga)
            workflow.continue_as_new()

    async def check(body: Body, status: str) -> None:
        handle = await app.start(body)
        await get_outcome(handle)
        last = app.client.get_workflow_handle(handle.id)
        details = await last.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
        assert details.current_details.startswith(f"**{status} (residue)**")
        for report in (await get_saga_report(handle), await last.query(QUERY, result_type=SagaReport)):
            assert (report.status, report.grades) == (status, [Grade.RESIDUE])

    async with app.serve(tools=[toy.MAKE_THING], cache=50):
        await asyncio.gather(
            check(block(undo_to_mark), "done"),
            check(block(child(undo_to_mark)), "done"),
            check(block(child(fail)), "done"),
            check(block(child(fail), fails=True), "undone"),
            check(block(continue_once), "done"),
            check(block(continue_once, fails=True), "undone"),
        )


@pytest.mark.release
async def test_unverified_undo_of_a_cancelled_child_is_in_the_parents_report(app: App) -> None:
    @activity.defn
    async def book() -> None: ...

    @activity.defn
    async def cancel() -> None: ...

    async def child() -> None:
        await call(book)
        await pause()

    async def parent() -> None:
        async with Saga() as saga:
            task = asyncio.create_task(saga.child(RunBody.run, None, id=name))
            await pause()
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            await saga.commit()

    undoable(book, undo=cancel, idempotent=True, undo_idempotent=True, creates=True)
    BODIES[name := str(uuid.uuid4())] = in_saga(child)
    async with app.serve(book, cancel, cache=10):
        handle = await app.start_paused(parent)
        async for event in handle.fetch_history_events(wait_new_event=True):
            if event.HasField("child_workflow_execution_started_event_attributes"):
                break
        await app.client.get_workflow_handle(name).execute_update(RunBody.wait_until_paused)
        await handle.signal(RunBody.resume)
        await handle.result()
        assert (await get_saga_report(handle)).grades == [Grade.UNVERIFIED]
