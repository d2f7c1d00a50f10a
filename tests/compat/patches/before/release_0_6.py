"""Runs of 0.6.0."""

from contextlib import suppress
from datetime import timedelta

from agents import RunConfig, Runner, function_tool
from temporalio import activity, workflow
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.exceptions import FailureError

from rescind import Call, Risk, Saga, StepFailed, Tool, undoable_remote
from rescind.agents import AgentCalls, ChatTurn
from rescind.agents.openai_agents import saga_tools
from tests.compat.keywords import new_keywords
from tests.compat.patches import scenario_cancel_with_signal, scenario_framework_reads, scenarios
from tests.compat.patches.before.channels import Pager
from tests.compat.patches.before.openai_model import make_agent, make_openai_plugins
from tests.compat.patches.before.stage import (
    Handle,
    Scenario,
    get_reconciliation,
    refresh_and_terminate,
    terminate_after,
    wait_for_end,
    wait_for_event,
)
from tests.compat.patches.scenario_later_pivot import ONCE, debit_slowly
from tests.compat.patches.scenario_pivot import PostParcel, post_parcel
from tests.compat.patches.scenarios import PUBLISH, WRITE, Write, Written

_TIMEOUT = timedelta(seconds=10)
_UNTRACED = RunConfig(tracing_disabled=True)


@activity.defn
async def announce(_: Call[Write]) -> Written:
    raise ConnectionResetError("the response was lost")


ANNOUNCE = Tool(
    name="notes.announce",
    description="Announce a note.",
    forward=announce,
    risk=Risk.HIGH,
    max_provider_delay=timedelta(0),
)
undoable_remote(
    "archive_note",
    undo="unarchive_note",
    task_queue="archive",
    idempotent=True,
    **new_keywords(creates=True, undo_idempotent=False),
)


@workflow.defn(sandboxed=False)
class CallDespiteProblem:
    """A model's call follows a rejected call, or a step in doubt."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga(approved=[PUBLISH.name, ANNOUNCE.name]) as saga:
            calls = AgentCalls(saga, [WRITE, PUBLISH])
            if name == "rescind-skips-after-failed-call":
                await calls.call_all([("notes-write", {"number": name}), ("notes-publish", {})])
            else:
                with suppress(StepFailed):
                    await saga.step(ANNOUNCE, Write())
                await calls.call_or_error_text("notes-write", {})
            await saga.commit()


@workflow.defn(sandboxed=False)
class CallAfterTurn:
    """Its tools stay with the first turn, which rejects the call."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with ChatTurn(1) as saga:
            calls = AgentCalls(saga, [WRITE])
            await saga.commit()
        async with ChatTurn(2) as saga:
            await calls.call_or_error_text("notes-write", {})
            await saga.commit()


@workflow.defn(sandboxed=False)
class OutliveSubAgent:
    """Commits although its sub-agent has failed after a write."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga() as saga:
            writer = make_agent(saga_tools(saga, [WRITE]), {"notes-write": {}}, {})
            agent = make_agent([writer.as_tool("delegate", "Delegate.")], {"delegate": {"input": name}})
            await Runner.run(agent, name, run_config=_UNTRACED)
            await saga.commit()


@workflow.defn(sandboxed=False)
class ArchiveAsTool:
    """Its tool is taken for a call without an undo, although it has the name of a remote step."""

    @workflow.run
    async def run(self, name: str) -> None:
        @function_tool
        async def archive_note() -> None:
            await workflow.execute_activity(
                "archive_note", task_queue="archive", start_to_close_timeout=_TIMEOUT
            )

        async with Saga(undoable_only=True) as saga:
            await Runner.run(make_agent([archive_note], {"archive_note": {}}), name, run_config=_UNTRACED)
            await saga.commit()


class EventLoopException(Exception):
    """Stands in for the wrapper of Strands, which needs an environment of its own."""

    __module__ = "strands.types.exceptions"


@workflow.defn(sandboxed=False, failure_exception_types=[EventLoopException])
class WrapCancellation:
    """A framework wraps the error of the model request during which the workflow is cancelled."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga() as saga:
            await saga.step(WRITE, Write())
            try:
                await workflow.execute_activity(
                    "invoke_model_activity", task_queue="unserved", start_to_close_timeout=_TIMEOUT
                )
            except FailureError as error:
                raise EventLoopException from error


async def _cancel_model_request(client: Client, handle: Handle) -> Handle:
    await wait_for_event(handle, "invoke_model_activity")
    await handle.cancel()
    return await wait_for_end(client, handle)


@workflow.defn(sandboxed=False)
class PostKeyedParcel:
    """Is rejected, because it has both a key and a pivot."""

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(key="may", pivot=post_parcel, approved=[post_parcel]):
            await workflow.execute_activity(post_parcel, order, start_to_close_timeout=_TIMEOUT)


@workflow.defn(sandboxed=False)
class RepeatPivotSaga:
    """Its second saga is rejected, because the first never called its pivot and so has a plain commit."""

    @workflow.run
    async def run(self, _name: str) -> None:
        for _ in range(2):
            async with Saga(pivot=post_parcel) as saga:
                await saga.step(WRITE, Write())
                await saga.commit()


@workflow.defn(sandboxed=False)
class DebitPendingPivot:
    """The first lookup reports its pivot as pending."""

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(pivot=debit_slowly, approved=[debit_slowly]) as saga:
            await workflow.execute_activity(
                debit_slowly, order, start_to_close_timeout=_TIMEOUT, retry_policy=ONCE
            )
            await saga.commit()


async def _terminate_reconciliation(client: Client, handle: Handle) -> Handle:
    return await refresh_and_terminate(get_reconciliation(client, handle), timers=1)


@workflow.defn(sandboxed=False)
class FallBackAfterReset:
    """Takes another step if a reset has changed the arguments of one that follows its pivot."""

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(pivot=post_parcel, approved=[post_parcel]) as saga:
            await workflow.execute_activity(post_parcel, order, start_to_close_timeout=_TIMEOUT)
            try:
                await saga.step(WRITE, Write(text=str(workflow.uuid4())))
            except StepFailed:
                await saga.step(WRITE, Write())
            await workflow.sleep(timedelta(days=1))


async def _reset(client: Client, handle: Handle) -> Handle:
    await wait_for_event(handle, "TIMER_STARTED")
    await client.workflow_service.reset_workflow_execution(
        ResetWorkflowExecutionRequest(
            namespace=client.namespace,
            workflow_execution={"workflow_id": handle.id},
            workflow_task_finish_event_id=4,
            request_id=handle.id,
        )
    )
    return await terminate_after("TIMER_STARTED")(client, client.get_workflow_handle(handle.id))


TOOLS = [*scenarios.TOOLS, ANNOUNCE]
ACTIVITIES = [post_parcel, debit_slowly, *scenario_framework_reads.ACTIVITIES]
SCENARIOS = {
    "rescind-allows-one-attempt": Scenario(PostParcel, start={"retry_policy": ONCE}),
    "rescind-allows-pivot-with-key": Scenario(PostKeyedParcel),
    "rescind-allows-pivot-with-key.second-saga": Scenario(RepeatPivotSaga),
    "rescind-awaits-pending-steps": Scenario(DebitPendingPivot, is_mixed=True),
    "rescind-awaits-pending-steps.reconciliation": Scenario(
        DebitPendingPivot, _terminate_reconciliation, is_mixed=True, plugin={"alerts": [Pager()]}
    ),
    "rescind-cancels-before-continuing": Scenario(
        scenario_cancel_with_signal.ContinueOnSignal,
        run=lambda stage: scenario_cancel_with_signal.run_scenario(stage.address, stage.dsn, stage.name),
    ),
    "rescind-framework-reads": Scenario(scenario_framework_reads.AskModel),
    "rescind-framework-reads.cancellation": Scenario(WrapCancellation, _cancel_model_request),
    "rescind-framework-reads.remote-step": Scenario(ArchiveAsTool, make_plugins=make_openai_plugins),
    "rescind-skips-after-failed-call": Scenario(CallDespiteProblem),
    "rescind-stops-after-reused-key": Scenario(FallBackAfterReset, _reset),
    "rescind-stops-after-sub-agent": Scenario(OutliveSubAgent, make_plugins=make_openai_plugins),
    "rescind-stops-writes-in-doubt": Scenario(CallDespiteProblem),
    "rescind-tools-follow-turn": Scenario(CallAfterTurn),
}
