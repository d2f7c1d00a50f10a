"""The proxy's workflows: one write as one committed saga, and the inspection and undo of changes."""

from datetime import timedelta

from pydantic import BaseModel, JsonValue, ValidationError
from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind import Saga
from rescind.history import UndoChangesInput, UndoChangesResult, undo_changes
from rescind.parsing._validate_input import validate_new_input
from rescind.plans._activity_calls import check_call_arguments
from rescind.plans._permanent_steps import run_model_step
from rescind.saga import get_worker_catalogue

CHANGE_WORKFLOW = "rescind.McpChange"
INSPECT_ACTIVITY = "rescind.mcp_inspect"


class ChangeInput(BaseModel, frozen=True, extra="forbid"):
    """One write. The field names are stored in workflow histories.

    Attributes:
        tool: The name of a tool of the worker.
        request: Its request, as JSON.
        is_pre_approved: Run an irreversible tool without approval. Only the proxy sets it, never a tool call.
    """

    tool: str
    request: dict[str, JsonValue]
    is_pre_approved: bool = False


@workflow.defn(name=CHANGE_WORKFLOW, failure_exception_types=[ValidationError])
class ChangeWorkflow:
    """Runs one step and commits it, so that the work stays if the client disappears."""

    @workflow.run
    async def run(self, params: ChangeInput) -> dict[str, JsonValue]:
        """Return the tool's result."""
        tool = get_worker_catalogue().get(params.tool)
        if tool is None:
            message = f"the worker has no tool {params.tool!r}; restart all clients that use this server"
            raise ApplicationError(message, type="SagaRefused", non_retryable=True)
        request = validate_new_input(
            tool.request_type, check_call_arguments(tool.request_type, params.request)
        )
        async with Saga(approved=[tool.name] if params.is_pre_approved else []) as saga:
            result = await run_model_step(saga, tool, request)
            await saga.commit(final=True)
        stored: dict[str, JsonValue] = result.model_dump(mode="json")
        return stored


class InspectInput(BaseModel, frozen=True):
    """Changes of one server, newest first.

    Attributes:
        changes: Their IDs.
        overwrite: For a forced undo of one change: save the conflicting state, and put the earlier one back.
    """

    changes: list[str]
    overwrite: bool = False


class Inspection(BaseModel):
    """What the undo of a change is expected to do, as far as its own server can tell.

    Attributes:
        call: The line that describes the change in the history.
        status: An `UndoStatus`, or `depends`.
        detail: The reason for the status.
        diff: From the state that the undo will find to the earlier one.
        unverified: What the undo cannot check.
        residue: What an earlier undo left behind.
        scope: The names of what the check has read. None if the newer changes were not allowed for.
        can_force: Whether a forced undo could resolve the conflict without loss.
        saved: The folder with the state that a forced undo has replaced.
    """

    call: str
    status: str
    detail: str | None = None
    diff: str = ""
    unverified: list[str] = []
    residue: list[str] = []
    scope: list[str] | None = None
    can_force: bool = False
    saved: str | None = None


@workflow.defn(name="rescind.McpInspect")
class InspectWorkflow:
    """Lets a terminal, or the proxy of another server, reach this server's `Inspector`."""

    @workflow.run
    async def run(self, params: InspectInput) -> list[Inspection]:
        """Return a result for each change."""
        inspections: list[Inspection] = await workflow.execute_activity(
            INSPECT_ACTIVITY,
            params,
            result_type=list[Inspection],
            start_to_close_timeout=timedelta(minutes=10),
            heartbeat_timeout=timedelta(seconds=30),
            retry_policy=RetryPolicy(maximum_attempts=1 if params.overwrite else 2),
        )
        return inspections


@workflow.defn(name="rescind.McpUndo")
class UndoWorkflow:
    """Undoes changes, newest first."""

    @workflow.run
    async def run(self, params: UndoChangesInput) -> UndoChangesResult:
        """Return the result for each change."""
        return await undo_changes(params)
