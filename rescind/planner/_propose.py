"""Runs the planner on a temporary worker, so that the API key stays in the calling process."""

import asyncio
import uuid
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any, NoReturn

from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind._core.contract._errors import RescindError
from rescind._core.contract._tool import Tool
from rescind._core.protocol._formatting import escape_markdown
from rescind.planner._constants import MODEL_NOT_READY
from rescind.planner._draft_activity import planner_activities
from rescind.planner._llm import NotReady
from rescind.planner._workflow import ProposePlan
from rescind.plans import ANSWERS, PlanRequest, Proposal

_RPC_TIMEOUT = timedelta(seconds=8)


class ModelFailed(RescindError):
    """The model request failed or timed out. No plan was produced, and no step was run."""


@asynccontextmanager
async def planner_worker(client: Client, tools: Iterable[Tool[Any, Any]]) -> AsyncGenerator[str]:
    """Run a temporary worker that sends model requests from this process, and yield its task queue.

    Args:
        client: A Temporal client with a Pydantic data converter.
        tools: The tool catalogue.
    """
    queue = f"rescind-planner-{uuid.uuid4()}"
    worker = Worker(
        client,
        task_queue=queue,
        workflows=[ProposePlan],
        activities=planner_activities(tools),
        workflow_runner=UnsandboxedWorkflowRunner(),  # the sandbox would pass all Rescind modules through anyway
    )
    async with worker:
        yield queue


async def propose(
    client: Client, ask: PlanRequest, tools: Iterable[Tool[Any, Any]], *, workflow_id: str
) -> Proposal:
    """Generate a plan without running it. Cancelling this call terminates the planning workflow.

    The model is called from a temporary worker in this process. To use a permanent worker instead, register
    `ProposePlan` and `planner_activities`. The plan may have 50 steps and 64,000 bytes, and the model can correct it
    three times. A transient error gets three attempts, honouring `Retry-After` up to 30 seconds. A timeout gets one.

    Args:
        client: A Temporal client with a Pydantic data converter.
        ask: The goal, model and allowed tools.
        tools: The tool catalogue.
        workflow_id: ID for the planning workflow.

    Raises:
        NotReady: The provider rejected the model name or API key.
        ModelFailed: The model request failed or timed out.
        temporalio.service.RPCError: Temporal could not start the workflow.
    """
    async with planner_worker(client, tools) as queue:
        handle = await client.start_workflow(
            ProposePlan.run,
            ask,
            id=workflow_id,
            task_queue=queue,
            execution_timeout=timedelta(seconds=(ask.patience + 40) * ANSWERS * 3),
            static_summary=escape_markdown(f"Ask {ask.model} for a plan"),
            rpc_timeout=_RPC_TIMEOUT,
        )
        return await _wait_for_proposal(handle)


async def _wait_for_proposal(handle: WorkflowHandle[ProposePlan, Proposal]) -> Proposal:
    try:
        return await handle.result()
    except WorkflowFailureError as error:
        _raise_planner_error(error)
    except asyncio.CancelledError:
        with suppress(RPCError):  # if this fails, the execution timeout ends the workflow
            await handle.terminate("the caller cancelled planning", rpc_timeout=_RPC_TIMEOUT)
        raise


def _raise_planner_error(error: WorkflowFailureError) -> NoReturn:
    cause = error.cause
    failure = cause.cause if isinstance(cause, ActivityError) else cause
    message = failure.message if isinstance(failure, ApplicationError) else str(failure or error)
    if isinstance(failure, ApplicationError) and failure.type == MODEL_NOT_READY:
        raise NotReady(message) from None
    raise ModelFailed(message) from None
