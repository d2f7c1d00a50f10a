"""Runs of 0.2.0."""

import asyncio
from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import Client
from temporalio.exceptions import ActivityError, ApplicationError

import rescind
from rescind import Call, Receipt, Restoration, Retries, Risk, Saga, SagaUndone, Tool
from tests.compat.patches import scenario_undoable_calls, scenarios
from tests.compat.patches.before import agents_0_2
from tests.compat.patches.before.stage import (
    Handle,
    Scenario,
    Stage,
    get_reconciliation,
    keep_known,
    refresh_and_terminate,
    wait_for_end,
    wait_for_event,
)
from tests.compat.patches.scenario_block_exits import LeaveBlock, send_signal, signal_own_workflow
from tests.compat.patches.scenario_undoable_calls import PinAndUnpin, pin_note
from tests.compat.patches.scenarios import WRITE, Write, Written

_TIMEOUT = timedelta(seconds=30)
_QUICK = {"quick_steps": True}


@activity.defn
async def clip_note(_: Call[Write]) -> Written:
    return Written()


@activity.defn
async def unclip_note(receipt: Receipt[Write, Written]) -> Restoration:
    if receipt.call.request.text == "jammed":
        raise ApplicationError("the clip is jammed")
    return Restoration.exact()


@activity.defn
async def burn_note(_: Call[Write]) -> Written:
    rescind.require_approval("the note would be lost")  # only the next release runs this
    return Written()


CLIP = Tool(
    name="notes.clip",
    description="Clip a note to the board.",
    forward=clip_note,
    compensate=unclip_note,
    is_reversible=True,
    acts_on=("board/{text}",),
    undo_retries=Retries(tries=1),
    **keep_known(Tool, lock=True),
)
BURN = Tool(name="notes.burn", description="Burn a note.", forward=burn_note, risk=Risk.HIGH)


async def _pin(text: str) -> None:
    await workflow.execute_activity(pin_note, text, start_to_close_timeout=_TIMEOUT)


@workflow.defn(sandboxed=False)
class HandleSignal:
    """Commits after one of its own signals has been handled in its block."""

    is_handled = False

    @workflow.run
    async def run(self, signal: str) -> None:
        async with Saga() as saga:
            await send_signal(signal)
            await workflow.wait_condition(lambda: self.is_handled)
            await workflow.sleep(0.01)
            await saga.commit()

    @workflow.signal
    def fail(self) -> None:
        self.is_handled = True
        raise ApplicationError("fraud detected")

    @workflow.signal
    async def pin(self) -> None:
        await _pin("from a handler")
        self.is_handled = True


@workflow.defn(sandboxed=False)
class PinAfterBlock:
    """A task of an undone block makes its call after that block."""

    @workflow.run
    async def run(self, name: str) -> None:
        has_left = asyncio.Event()

        async def pin_later() -> None:
            await has_left.wait()
            await _pin(name)

        with suppress(SagaUndone):
            async with Saga():
                task = asyncio.create_task(pin_later())
        has_left.set()
        await task


@workflow.defn(sandboxed=False)
class CatchLocalError:
    """Catches a local call's error by the type that the old release gave it."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga() as saga:
            with suppress(ActivityError):
                await workflow.execute_local_activity(pin_note, "", start_to_close_timeout=_TIMEOUT)
            await saga.commit()


@workflow.defn(sandboxed=False)
class CommitWhileHandling:
    """Opens and commits its saga in an `except` clause."""

    @workflow.run
    async def run(self, name: str) -> None:
        try:
            raise KeyError(name)
        except KeyError:
            async with Saga() as saga:
                await saga.step(WRITE, Write())
                await saga.commit()


@workflow.defn(sandboxed=False)
class UndoConcurrentSteps:
    """Got `parallel_undo` after a savepoint and the saga had each undone two steps in sequence."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga(**keep_known(Saga, parallel_undo=True)) as saga:
            await asyncio.gather(*(saga.step(CLIP, Write(text=text)) for text in "ab"))
            mark = saga.mark()
            await asyncio.gather(*(saga.step(CLIP, Write(text=text)) for text in "cd"))
            await saga.undo_to(mark)


@workflow.defn(sandboxed=False)
class UndoQuickStepLater:
    """Undoes a quick step in its own workflow task, and another in a later one."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga() as saga:
            mark = saga.mark()
            await saga.step(WRITE, Write())
            await saga.undo_to(mark)
            outer = saga.mark()
            await saga.step(WRITE, Write())
            inner = saga.mark()
            await saga.step(CLIP, Write(text="a"))
            await saga.undo_to(inner)
            await saga.undo_to(outer)
            await saga.commit()


_discarded_runs: set[str] = set()


@workflow.defn(sandboxed=False)
class DiscardQuickStep:
    """Its first workflow task fails after a quick step, which the repeated task does not make."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga() as saga:
            if not (workflow.unsafe.is_replaying() or workflow.info().run_id in _discarded_runs):
                _discarded_runs.add(workflow.info().run_id)
                await saga.step(WRITE, Write(), name="discarded")
                raise KeyError("a bug")
            await saga.step(WRITE, Write())
            await saga.commit()


@workflow.defn(sandboxed=False)
class CallNexus:
    """Makes an undeclared Nexus call under `undoable_only`, which times out."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga(undoable_only=True):
            await workflow.create_nexus_client(service="Billing", endpoint="billing").execute_operation(
                "charge", name, schedule_to_close_timeout=timedelta(seconds=1)
            )


async def _call_nexus(stage: Stage) -> Handle:
    async with stage.run_worker() as client:
        target = {"worker": {"namespace": client.namespace, "task_queue": "unserved"}}
        await client.operator_service.create_nexus_endpoint(
            CreateNexusEndpointRequest(spec={"name": "billing", "target": target})
        )
        return await wait_for_end(client, await stage.start(client))


@workflow.defn(sandboxed=False)
class ClipNote:
    """Clips a note, and then fails. With the text `held`, it stays open."""

    @workflow.run
    async def run(self, text: str) -> None:
        async with Saga() as saga:
            await saga.step(CLIP, Write(text=text))
            if text == "held":
                await workflow.sleep(timedelta(days=1))


async def _take_over_blocked_step(stage: Stage) -> Handle:
    """Continue after a step that the next release has scheduled, because only such a step is told to wait."""
    async with stage.run_next_release("workflows"):
        client = await Client.connect(stage.address, identity="recorder")
        async with stage.run_next_release("activities"):
            holder = await client.start_workflow(ClipNote.run, "held", id="holder", task_queue=stage.name)
            await wait_for_event(holder, "TIMER_STARTED")
        handle = await stage.start(client)
        await wait_for_event(handle, "ACTIVITY_TASK_SCHEDULED")
    async with stage.run_next_release("activities"), stage.run_worker(no_remote_activities=True):
        return await wait_for_end(client, handle)


async def _request_early_retry(client: Client, handle: Handle) -> Handle:
    """Send the signal of a later release's worker, which the reconciliation ignores."""
    reconciliation = get_reconciliation(client, handle)
    await wait_for_event(reconciliation, "TIMER_STARTED")
    await reconciliation.signal("rescind_retry_now")
    return await refresh_and_terminate(reconciliation, timers=1)


@workflow.defn(sandboxed=False)
class BurnNote:
    """Runs a pre-approved tool that asks for approval nevertheless."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga(approved=[BURN.name]) as saga:
            await saga.step(BURN, Write())


TOOLS = [*scenarios.TOOLS, CLIP, BURN, agents_0_2.STAMP]
ACTIVITIES = [*scenario_undoable_calls.ACTIVITIES, signal_own_workflow, agents_0_2.report_failure]
SCENARIOS = {
    **agents_0_2.SCENARIOS,
    "rescind-ends-sagas-with-workflow": Scenario(LeaveBlock),
    "rescind-explicit-undo": Scenario(PinAndUnpin),
    "rescind-local-call-errors": Scenario(CatchLocalError),
    "rescind-numbers-further-sagas": Scenario(LeaveBlock),
    "rescind-parallel-undo": Scenario(UndoConcurrentSteps),
    "rescind-records-before-quick-undo": Scenario(UndoQuickStepLater, plugin=_QUICK),
    "rescind-reject-nexus": Scenario(CallNexus, run=_call_nexus),
    "rescind-scopes-calls-to-block": Scenario(HandleSignal, start={"arg": "pin"}),
    "rescind-scopes-calls-to-block.late-task": Scenario(PinAfterBlock),
    "rescind-signal-failure-fails-workflow": Scenario(HandleSignal, start={"arg": "fail"}),
    "rescind-step-origins": Scenario(ClipNote, _request_early_retry, start={"arg": "jammed"}),
    "rescind-step-waits": Scenario(ClipNote, run=_take_over_blocked_step, start={"arg": "held"}),
    "rescind-tool-requests-approval": Scenario(BurnNote, is_mixed=True),
    "rescind-undoes-after-caught-exception": Scenario(LeaveBlock),
    "rescind-undoes-after-caught-exception.handled": Scenario(CommitWhileHandling),
    "rescind-undoes-unclaimed-quick-steps": Scenario(DiscardQuickStep, plugin=_QUICK),
}
