"""The type of an argument does not decide whether a call is Rescind's own."""

from collections.abc import Callable
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import FailureNotice, Risk, Saga, SagaRefused, SagaReport, undoable
from rescind.agents import AgentCheckInput, RunAgent, RunAgentInput
from tests.rescind.adapters.steps.app import App, RunBody, call, get_outcome, in_saga, pause
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci

ARGUMENTS: dict[str, Callable[[SagaReport], object]] = {
    "Risk": lambda _: Risk.HIGH,
    "SagaReport": lambda report: report,
    "FailureNotice": lambda report: FailureNotice(reference="o-17", key="key", report=report),
    "AgentCheckInput": lambda report: AgentCheckInput(goal="book", summary="booked", report=report),
}


class Tickets:
    """A provider that logs its calls."""

    def __init__(self) -> None:
        self.log: list[str] = []
        self.activities = [self.open_ticket, self.close_ticket, self.notify]

    @activity.defn
    async def open_ticket(self, _detail: Any) -> None:
        self.log.append("open")

    @activity.defn
    async def close_ticket(self) -> None:
        self.log.append("close")

    @activity.defn
    async def notify(self, _detail: Any) -> None:
        self.log.append("notify")


@pytest.fixture
def tickets() -> Tickets:
    undoable(
        Tickets.open_ticket, undo=Tickets.close_ticket, idempotent=True, undo_idempotent=True, creates=True
    )
    return Tickets()


@pytest.mark.parametrize("kind", one_quick(ARGUMENTS))
async def test_undoable_call_with_any_argument_type_is_undone(app: App, tickets: Tickets, kind: str) -> None:
    async def body() -> None:
        async with Saga(undoable_only=True) as saga:
            await call(Tickets.open_ticket, ARGUMENTS[kind](saga.report()))
            raise ApplicationError("a later step failed", type="Later")

    async with app.serve(*tickets.activities):
        assert await app.run(body) == "Later"
    assert tickets.log == ["open", "close"]


async def test_call_without_undo_with_rescind_argument_is_listed(app: App, tickets: Tickets) -> None:
    async def body() -> list[str]:
        async with Saga() as saga:
            await call(Tickets.notify, saga.report())
            await saga.commit()
        return saga.report().beside

    async with app.serve(*tickets.activities):
        assert await app.run(body) == ["notify"]


async def test_bundled_workflow_as_plain_child_is_rejected_under_undoable_only(app: App) -> None:
    async def body() -> str:
        async with Saga(undoable_only=True) as saga:
            with pytest.raises(SagaRefused) as refused:
                await workflow.start_child_workflow(RunAgent.run, RunAgentInput.model_construct(goal="book"))
            await saga.commit()
        return refused.value.message

    async with app.serve():
        assert (await app.run(body)).startswith("rescind.RunAgent was not started")


async def test_failure_notice_under_undoable_only_is_sent(app: App, tickets: Tickets) -> None:
    async def body() -> None:
        async with Saga(undoable_only=True, on_failure=[tickets.notify]):
            await call(Tickets.open_ticket, "high")
            raise ApplicationError("a later step failed", type="Later")

    async with app.serve(*tickets.activities):
        assert await app.run(body) == "Later"
    assert tickets.log == ["open", "close", "notify"]


async def test_workflow_without_saga_with_rescind_argument_gets_no_marker(app: App, tickets: Tickets) -> None:
    async with app.serve(*tickets.activities):
        handle = await app.start(lambda: call(Tickets.notify, Risk.HIGH))
        await handle.result()
    events = (await handle.fetch_history()).events
    assert not any(event.HasField("marker_recorded_event_attributes") for event in events)


async def test_report_passed_to_activity_after_block_gets_no_marker(app: App, tickets: Tickets) -> None:
    """The call is outside the saga, so its history stays that of a plain workflow."""

    async def body() -> None:
        async with Saga() as saga:
            await saga.commit()
        await call(Tickets.notify, saga.report())

    async with app.serve(*tickets.activities):
        await (handle := await app.start(body)).result()
    history = await handle.fetch_history()
    assert tickets.log == ["notify"]
    assert not any(
        b"rescind-explicit-internal-calls" in event.SerializeToString() for event in history.events
    )


async def test_run_that_skipped_the_step_before_the_patch_still_replays(
    app: App, tickets: Tickets, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body() -> str:
        await call(Tickets.open_ticket, Risk.HIGH)
        await pause()
        return "completed"

    patched = workflow.patched
    async with app.serve(*tickets.activities):
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(
                workflow, "patched", lambda name: name != "rescind-explicit-internal-calls" and patched(name)
            )
            handle = await app.start_paused(in_saga(body))
        await handle.signal(RunBody.resume)
        assert await get_outcome(handle) == "completed"
