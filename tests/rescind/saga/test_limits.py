"""Temporal's limits: what does not fit is refused before anything is done, or made to fit; nothing waits for ever."""

import asyncio
import os
from collections.abc import AsyncIterator
from itertools import accumulate

import pytest
from pydantic import BaseModel
from pydantic_core import to_json
from temporalio import workflow
from temporalio.api.operatorservice.v1 import RemoveSearchAttributesRequest
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga
from rescind._core.protocol._activity_spec import truncate_summary
from rescind.ledger import Ledger
from rescind.reconciliation import reconciliation_id
from tests.rescind.approvals.conftest import People
from tests.rescind.approvals.gated_workflows import Asking, AskPeople
from tests.rescind.conftest import NewWorker
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Sagas, until
from tests.rescind.toy_world import TOOLS, World

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy


class Wide(BaseModel):
    """What is made, each under the name of a step; then the workflow fails.

    Attributes:
        world: The world it writes to.
        steps: The steps' names.
        size: Characters of each request.
        children: How many sagas stand around it.
        fail: Whether the outermost workflow fails.
    """

    world: str
    steps: list[str]
    size: int = 0
    children: int = 0
    fail: bool = True


@workflow.defn
class MakeWide:
    """All steps side by side, in a saga of its own or in one of its children."""

    @workflow.run
    async def run(self, wide: Wide) -> None:
        """Make them all, and fail or commit."""
        async with Saga() as saga:
            if wide.children:
                inner = wide.model_copy(update={"children": wide.children - 1, "fail": False})
                await saga.child(MakeWide.run, inner)
            else:
                await asyncio.gather(*(self._make(saga, wide, step) for step in wide.steps))
            if wide.fail:
                raise ApplicationError("planned failure", non_retryable=True)
            await saga.commit()

    async def _make(self, saga: Saga, wide: Wide, step: str) -> None:
        request = toy.MakeThing(world=wide.world, name=step[:20], padding="x" * wide.size)
        await saga.step(toy.MAKE_THING, request, name=step)


@pytest.fixture
async def worker(new_worker: NewWorker, request: pytest.FixtureRequest) -> AsyncIterator[Worker]:
    """A worker of this workflow, which replays at every task unless a test wants so many workflows in its cache."""
    async with new_worker(workflows=[MakeWide], max_cached_workflows=getattr(request, "param", 0)) as running:
        yield running


@pytest.mark.release
@pytest.mark.usefixtures("worker")
async def test_steps_with_unusual_names_are_undone_and_reported_in_full(sagas: Sagas, world: World) -> None:
    names = ["x" * 2_000, "é" * 250, 'Paris, "France" {1}\n|/#\\', "👩‍🚀\u202e"]
    report = await sagas.report(await sagas.start(MakeWide.run, Wide(world=world.name, steps=names)))
    assert [step.step for step in report.steps] == [f"{name}#1" for name in names]
    assert (len(world.makes), world.things) == (4, {})


@pytest.mark.release
@pytest.mark.usefixtures("worker")
async def test_unstorable_step_name_is_rejected_before_any_call(sagas: Sagas, world: World) -> None:
    failure = await sagas.failure(await sagas.start(MakeWide.run, Wide(world=world.name, steps=["a\0b"])))
    assert (failure.cause.type, world.log) == ("SagaRefused", [])


@pytest.mark.release
@pytest.mark.parametrize("children", [0, 3])
@pytest.mark.usefixtures("worker")
async def test_maximum_length_workflow_id_yields_valid_derived_ids(
    sagas: Sagas, world: World, children: int
) -> None:
    """Its children, its undo and its reconciliation get ids that fit; the saga ends and names what is left."""
    world.plan["unmake a"] = ["conflict"]
    wide = Wide(world=world.name, steps=["a"], children=children)
    handle = await sagas.start(MakeWide.run, wide, id=f"{world.name}-".ljust(255, "x"))
    assert (await sagas.failure(handle)).type == "UndoIncomplete"
    left = sagas.client.get_workflow_handle(reconciliation_id(f"{handle.id}/{handle.first_execution_run_id}"))
    assert len(left.id) <= 255
    await left.terminate()


@pytest.mark.release
@pytest.mark.parametrize("fail", [True, False])
@pytest.mark.usefixtures("worker")
async def test_large_concurrent_requests_are_sent_in_turns(sagas: Sagas, world: World, fail: bool) -> None:
    """Six requests of 1.4 MB are more than one workflow task may ask for: they are sent in turns."""
    wide = Wide(world=world.name, steps=[f"s{n}" for n in range(6)], size=1_400_000, fail=fail)
    handle = await sagas.start(MakeWide.run, wide)
    if fail:
        assert (await sagas.failure(handle)).type == "SagaUndone"
    else:
        await handle.result()
    assert len(world.makes) == 6
    assert len(world.things) == (0 if fail else 6)
    assert (await sagas.events(handle)).count("timer_started") == 2


@pytest.mark.release
@pytest.mark.parametrize(
    ("worker", "steps", "most"),
    [
        (0, 4, 2),
        pytest.param(
            10, *((2_100, 500) if os.environ.get("RESCIND_SOAK") else (60, 20)), marks=pytest.mark.release
        ),
    ],
    indirect=["worker"],
)
@pytest.mark.usefixtures("worker")
async def test_concurrent_steps_are_limited(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch, steps: int, most: int
) -> None:
    """No more run at a time than Temporal takes; all others follow."""
    monkeypatch.setattr("rescind._core.saga._throttle._MAX_CONCURRENT_STEPS", most)
    wide = Wide(world=world.name, steps=[f"s{n}" for n in range(steps)], fail=False)
    handle = await sagas.start(MakeWide.run, wide)
    await handle.result()
    assert len(world.things) == steps
    changes = {"activity_task_scheduled": 1, "activity_task_completed": -1}
    assert max(accumulate(changes.get(each, 0) for each in await sagas.events(handle))) == most


@pytest.mark.parametrize("text", ["x", "é", "漢", "👩", "\n"])
def test_summary_is_truncated_to_character_and_byte_limits(text: str) -> None:
    """It has at most 200 characters, and as a payload at most the 400 bytes that the server takes."""
    cut = truncate_summary(text * 500)
    assert cut.endswith("…")
    assert len(cut) <= 200
    assert len(to_json(cut)) <= 370
    assert truncate_summary(text * 20) == text * 20


@pytest.mark.release
async def test_approval_works_in_namespace_without_search_attribute(
    stack_environment: dict[str, str], ledger: Ledger, ledger_dsn: str, task_queue: str, world: World
) -> None:
    """A saga that waits for approval does not need it: it is approved and done."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    name = await new_namespace(address, "plain")
    # One worker registers it, once.
    plugin = RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None, operations=False)
    client = await Client.connect(address, namespace=name, plugins=[plugin])
    async with Worker(client, task_queue=task_queue, workflows=[AskPeople]):

        async def is_known() -> bool:
            try:
                await client.count_workflows("RescindWaitsFor = 'approval'")
            except RPCError:
                return False
            return True

        async def is_unknown() -> bool:
            return not await is_known()

        await until(is_known)  # its worker registers it, as one may on a server of one's own
        removed = RemoveSearchAttributesRequest(
            namespace=name, search_attributes=["RescindWaitsFor", "RescindState"]
        )
        await client.operator_service.remove_search_attributes(removed)
        await until(is_unknown)
        handle = await Sagas(client, ledger, task_queue).start(AskPeople.run, Asking(world=world.name))
        people = People(handle)
        await people.asked("tell_world#1")
        await people.say("approve", step="tell_world#1", who="anna")
        await handle.result()
    assert list(world.things) == ["hello"]
