"""Points of no return on a real server: what people say, what is done then, and what is on record."""

import asyncio
import json
from typing import Any

import pytest
from temporalio import activity
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.client import Client, WorkflowUpdateStage
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput, Interceptor, Worker

from rescind import SagaState
from rescind._core.approvals._payloads import REQUEST_APPROVAL_ACTIVITY
from rescind._core.protocol._saga_activities import STATE_ATTRIBUTE
from tests.rescind.approvals.conftest import People, lines
from tests.rescind.approvals.gated_workflows import AskDeafly, Asking, AskPeople
from tests.rescind.sagas import Handle, Sagas, until
from tests.rescind.toy_world import World

pytestmark = pytest.mark.usefixtures("worker")
ANNA = {"who": "anna", "note": "go ahead"}


class HoldRequests(Interceptor):
    """Keeps the workflow from learning that its approval request is in the ledger until `released` is set."""

    def __init__(self) -> None:
        self.released = asyncio.Event()

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002
        released = self.released

        class Held(ActivityInboundInterceptor):
            async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002
                result = await super().execute_activity(input)
                if activity.info().activity_type == REQUEST_APPROVAL_ACTIVITY.name:
                    await released.wait()
                return result

        return Held(next)


async def begun(sagas: Sagas, world: World, **asking: object) -> tuple[Handle, People]:
    handle = await sagas.start(AskPeople.run, Asking.model_validate({"world": world.name, **asking}))
    return handle, People(handle)


async def test_step_runs_after_approval_and_journal_records_approver(sagas: Sagas, world: World) -> None:
    """It waits and shows what for, runs once approved, and the journal says who approved it and why."""
    handle, people = await begun(sagas, world, before=["a"])
    waits = await people.asked("tell_world#1")
    assert (waits.people, waits.given, waits.risk) == (1, [], "high")
    assert list(world.things) == ["a"]
    [gate] = await sagas.ledger.gates(await sagas.saga_id(handle))
    assert gate.shown == {
        "step": "tell_world#1",
        "workflow": handle.id,
        "tool": "toy.tell_world",
        "request": {"world": world.name, "name": "hello", "padding": ""},
    }
    for invalid in (None, {"step": "tell_world#2", "who": "anna"}):
        assert "Nothing was changed" in await people.refused("approve", invalid)
    answer = await people.say("approve", step="tell_world#1", digest=gate.digest, **ANNA)
    assert answer == "tell_world#1 is approved by anna: go ahead"
    await handle.result()
    assert sorted(world.things) == ["a", "hello"]
    view = await sagas.view(handle)
    assert view.state is SagaState.SEALED
    begin = [str(line.body) for line in view.journal if line.event == "begin"][-1]
    assert "'who': 'anna'" in begin
    assert "'note': 'go ahead'" in begin
    assert await lines(sagas, handle) == ["ask", "approve"]
    assert (await sagas.ledger.verify(view.id)).differences == []
    assert await sagas.ledger.gates(view.id) == []


@pytest.mark.ci
async def test_lossy_critical_step_needs_two_distinct_approvers_and_can_be_undone(
    sagas: Sagas, world: World
) -> None:
    """The rejection of the next step fails the workflow with the approver's name and note."""
    handle, people = await begun(sagas, world, over=["b"], tell=["c"])
    assert (await people.asked("make_dear#1")).people == 2
    await people.say("approve", step="make_dear#1", who="anna")
    assert "a different approver" in await people.refused("approve", {"step": "make_dear#1", "who": " Anna"})
    assert ((await people.asked("make_dear#1")).given, world.log) == (["anna"], [])
    await people.say("approve", step="make_dear#1", who="ben")
    await people.asked("tell_world#1")
    await people.say("reject", step="tell_world#1", who="anna", note="too early")
    cause = await sagas.failure(handle)
    assert (
        cause.message == "tell_world#1 failed: rejected by anna: too early. 1 step took effect and was undone"
    )
    assert (cause.type, world.things, world.makes) == ("SagaUndone", {}, {"b": 1})
    assert await lines(sagas, handle) == ["ask", "approve", "approve", "ask", "reject"]


@pytest.mark.ci
async def test_decision_is_accepted_before_the_request_activity_has_returned(
    sagas: Sagas, world: World
) -> None:
    async def is_requested() -> bool:
        return bool(await sagas.ledger.gates(await sagas.saga_id(handle)))

    sagas.task_queue, hold = f"late-{sagas.task_queue}", HoldRequests()
    async with Worker(sagas.client, task_queue=sagas.task_queue, workflows=[AskPeople], interceptors=[hold]):
        handle, people = await begun(sagas, world)
        await until(is_requested)
        assert "is not waiting" in await people.refused("approve", {"step": "other#1", "who": "anna"})
        decision = {"step": "tell_world#1", **ANNA}
        await handle.start_update("approve", decision, wait_for_stage=WorkflowUpdateStage.ACCEPTED)
        hold.released.set()
        await handle.result()


@pytest.mark.ci
async def test_approval_requests_share_visibility_queries(sagas: Sagas, world: World, monkeypatch) -> None:
    queries, count_workflows = [], Client.count_workflows

    async def count(client: Client, query: str, **options: Any) -> Any:
        queries.append(query)
        return await count_workflows(client, query, **options)

    monkeypatch.setattr(Client, "count_workflows", count)
    started = await asyncio.gather(*(begun(sagas, world, tell=[name]) for name in "abc"))
    for handle, people in started:
        await people.asked("tell_world#1")
        await people.say("approve", step="tell_world#1", who="anna")
        await handle.result()
    assert len(queries) == len(set(queries))


@pytest.mark.ci
async def test_pending_approval_appears_in_details_and_search_attributes(sagas: Sagas, world: World) -> None:
    """The details are a Markdown table of what is asked, the list says that it waits, and its timer says for what."""
    handle, people = await begun(sagas, world, tell=["hello | there"])
    waits = await people.asked("tell_world#1")
    shown = await handle.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
    text = shown.current_details
    assert "**waits for approval: tell_world#1**" in text
    assert "hello \\| there" in text
    assert waits.digest in text
    states = "RescindWaitsFor = 'approval' AND RescindState = 'waits for approval'"
    query = f"{states} AND WorkflowId = '{handle.id}'"

    async def found() -> bool:
        return [each.id async for each in sagas.client.list_workflows(query)] == [handle.id]

    await until(found)
    await people.say("approve", step="tell_world#1", who="anna")
    await handle.result()

    async def gone() -> bool:
        return not await found()

    await until(gone)
    assert STATE_ATTRIBUTE not in (await handle.describe()).typed_search_attributes
    timers = [
        each.user_metadata.summary async for each in handle.fetch_history_events() if each.event_type == 17
    ]
    assert json.loads(timers[0].data).startswith("wait for approval: toy.tell_world ")


async def test_expired_approval_request_undoes_saga(sagas: Sagas, world: World) -> None:
    """It expires, everything is undone, and the reason says so."""
    handle, _ = await begun(sagas, world, before=["a"], within=1.0)
    report = await sagas.report(handle)
    assert (report.failed_at, report.error) == (
        "tell_world#1",
        "the approval request has expired",
    )
    assert world.things == {}
    assert await lines(sagas, handle) == ["ask", "expire"]


async def test_cancellation_withdraws_the_request_and_undoes_the_saga(sagas: Sagas, world: World) -> None:
    """Every finished step is undone, and the workflow is CANCELED."""
    handle, people = await begun(sagas, world, before=["a"])
    await people.asked("tell_world#1")
    await handle.cancel()
    await sagas.cancelled(handle)
    assert world.things == {}
    assert await sagas.states(handle) == ["undone"]
    assert await sagas.ledger.gates(await sagas.saga_id(handle)) == []


async def test_decision_applies_only_to_the_step_that_is_waiting(sagas: Sagas, world: World) -> None:
    """It is accepted neither early nor again. The workflow can catch a rejection and continue."""
    handle, people = await begun(sagas, world, tell=["one", "two"], catch=True)
    first = await people.asked("tell_world#1")
    assert "is not waiting" in await people.refused("approve", {"step": "tell_world#2", "who": "anna"})
    await people.say("reject", step="tell_world#1", who="anna", note="no")
    second = await people.asked("tell_world#2")
    for stale in (
        {"step": "tell_world#1"},
        {"digest": first.digest},
        {"step": "tell_world#2", "digest": first.digest},
    ):
        await people.refused("approve", {**stale, "who": "anna"})
    assert (second.given, world.log) == ([], [])
    await people.say("approve", digest=second.digest[:12], who="anna")
    await handle.result()
    assert world.log == ["tell two"]


@pytest.mark.ci
async def test_reset_after_the_approval_was_used(sagas: Sagas, world: World) -> None:
    """What stands is not done again and asks nobody again; the word that Temporal offers again opens nothing else."""
    handle, people = await begun(sagas, world, before=["a"], tell=["one", "two"])
    await people.asked("tell_world#1")
    await people.say("approve", step="tell_world#1", who="anna")
    await people.asked("tell_world#2")
    again = People(await sagas.reset(handle, before_activity=2))
    await again.asked("tell_world#2")
    assert list(world.things) == ["a", "one"]
    await again.say("approve", step="tell_world#2", who="ben")
    await again.handle.result()
    assert world.log == ["make a", "tell one", "tell two"]
    assert await lines(sagas, handle) == ["ask", "approve", "ask", "approve"]


async def test_step_is_rejected_if_workflow_has_conflicting_update_handler(
    sagas: Sagas, world: World
) -> None:
    """The step is refused with the way out, since nobody could approve it."""
    handle = await sagas.start(AskDeafly.run, Asking(world=world.name))
    assert "its own Update handler" in (await sagas.failure(handle)).message
    assert world.log == []
