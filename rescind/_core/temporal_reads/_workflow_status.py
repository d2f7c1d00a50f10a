"""Reads the status of the workflow that owns a saga from Temporal.

`describe_owner_workflow` finds the last run of the saga's workflow. `describe_saga_owner` also decides whether a
running workflow still has the saga, by means of `is_saga_forgotten`.

Callers may undo a saga whose owner is CLOSED, so an open workflow counts as CLOSED only with proof. An unanswered Query
must leave it RUNNING. A status that only a newer server knows is raised as `UnknownStatusError`, and so proves nothing.
"""

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import StrEnum

from temporalio import common
from temporalio.api.common.v1 import Header, WorkflowExecution
from temporalio.api.deployment.v1 import WorkerDeploymentVersion
from temporalio.api.enums.v1 import (
    ContinueAsNewInitiator,
    EventType,
    QueryRejectCondition,
    VersioningBehavior,
)
from temporalio.api.history.v1 import HistoryEvent, WorkflowExecutionStartedEventAttributes
from temporalio.api.query.v1 import WorkflowQuery
from temporalio.api.workflow.v1 import WorkflowExecutionInfo, WorkflowExecutionVersioningInfo
from temporalio.api.workflowservice.v1 import (
    GetWorkflowExecutionHistoryReverseRequest,
    ListWorkflowExecutionsRequest,
    QueryWorkflowRequest,
)
from temporalio.client import (
    Client,
    WorkflowExecutionDescription,
    WorkflowExecutionStatus,
    WorkflowHistoryEventFilterType,
    WorkflowQueryFailedError,
)
from temporalio.converter import WorkflowSerializationContext
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.ledger._recovery import Unfinished
from rescind._core.protocol._keys import parse_saga_id, split_saga_id
from rescind._core.protocol._saga_activities import (
    CHILD_SAGA_MARKER,
    OPEN_SAGA_HEADER_PREFIX,
    OPEN_SAGA_QUERY,
)
from rescind._core.protocol._states import SagaState
from rescind._core.temporal_reads._run_events import LOCAL_ACTIVITY_MARKER, is_unkeyed_seal, read_scheduled

_CLOSED_STATUSES = {
    WorkflowExecutionStatus.COMPLETED: "Completed",
    WorkflowExecutionStatus.FAILED: "Failed",
    WorkflowExecutionStatus.CANCELED: "Canceled",
    WorkflowExecutionStatus.TERMINATED: "Terminated",
    WorkflowExecutionStatus.CONTINUED_AS_NEW: "ContinuedAsNew",
    WorkflowExecutionStatus.TIMED_OUT: "TimedOut",
}
"""The closed statuses and their names in visibility queries. A run with any other, such as paused, may still act."""

OPEN_RUNS_QUERY = " AND ".join(f"ExecutionStatus != '{name}'" for name in _CLOSED_STATUSES.values())
"""`is_run_open` as a visibility query."""

PATCH_MARKER = "core_patch"

_CALL_EVENTS = (
    EventType.EVENT_TYPE_ACTIVITY_TASK_SCHEDULED,
    EventType.EVENT_TYPE_START_CHILD_WORKFLOW_EXECUTION_INITIATED,
    EventType.EVENT_TYPE_NEXUS_OPERATION_SCHEDULED,
)

_MAX_RUNS_SEARCHED = 50
"""How many runs to search for a saga whose workflow ID has been reused."""

_MAX_TASK_ATTEMPTS_TO_QUERY = 2
"""A workflow whose task keeps failing answers no Query. A second attempt may only follow a worker's crash."""

_LIST_PAGE_SIZE = 1000

_HISTORY_PAGE_SIZE = 50

_NEW_EXECUTION_INITIATORS = (
    ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_RETRY,
    ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_CRON_SCHEDULE,
)


class UnknownStatusError(RPCError):
    """The SDK cannot convert a run's status. As after any other failed request, the run is not known to be closed.

    It is no outage, so the sweeper reports the saga, and leaves it as it is.
    """

    def __init__(self, workflow_id: str, error: ValueError) -> None:
        super().__init__(
            f"this version of temporalio cannot read the status of the workflow {workflow_id!r} ({error}), so that "
            "workflow may still be running. Upgrade Rescind and temporalio",
            RPCStatusCode.OUT_OF_RANGE,
            b"",
        )


class SagaWorkflowState(StrEnum):
    """The state of a saga's workflow.

    RUNNING is any open status, CLOSED is any end other than COMPLETED, and GONE means unknown to Temporal.

    CLOSED here is not `SagaState.CLOSED`, which is a saga whose rollback has ended. `describe_saga_owner` also returns
    it for a workflow that is running or has completed, if that workflow will not finish the saga.
    """

    RUNNING = "running"
    COMPLETED = "completed"
    CLOSED = "closed"
    GONE = "gone"


@dataclass(frozen=True, slots=True)
class OwnerWorkflowStatus:
    """The workflow that owns a saga.

    Attributes:
        state: The simplified execution status.
        status_text: The status as shown in messages.
        task_queue: The workflow's task queue, or None if the workflow is gone.
        run: The description of the latest run, or None if the workflow is gone.
        is_unconfirmed: Whether the workflow counts as running only because it has not said if it still has the saga.
        is_unchanged: Whether a sweep has handled the saga while both it and its workflow were as they are now. Only
            `KnownOwners` sets this.
    """

    state: SagaWorkflowState
    status_text: str
    task_queue: str | None = None
    run: WorkflowExecutionDescription | None = None
    is_unconfirmed: bool = False
    is_unchanged: bool = False

    @property
    def pinned_version(self) -> str | None:
        """The version to which the latest run is pinned, if any."""
        return get_pinned_version(self.run.raw_info.versioning_info) if self.run else None


def format_version(version: WorkerDeploymentVersion) -> str | None:
    """Return a version as `<deployment>.<build ID>`, or None if it is unset."""
    return f"{version.deployment_name}.{version.build_id}" if version.build_id else None


def get_pinned_version(info: WorkflowExecutionVersioningInfo) -> str | None:
    """Return the version to which a run is pinned, if any."""
    override = info.versioning_override
    if override.auto_upgrade:
        return None
    if override.HasField("pinned"):
        return format_version(override.pinned.version)
    is_pinned = info.behavior == VersioningBehavior.VERSIONING_BEHAVIOR_PINNED
    return format_version(info.deployment_version) if is_pinned else None


def is_run_open(run: WorkflowExecutionDescription | None) -> bool:
    """Return whether a run exists and has no status that is known to be closed."""
    return run is not None and run.status not in _CLOSED_STATUSES


def format_run_status(run: WorkflowExecutionDescription) -> str:
    """Return the status as it reads after "the workflow is"."""
    return run.status.name.lower().replace("_", " ") if run.status else "in an unknown status"


async def describe_owner_workflow(client: Client, saga: str) -> OwnerWorkflowStatus:
    """Describe the latest run of a saga's workflow, following resets and continue-as-new.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    workflow_id, first_run = split_saga_id(saga)
    last = await describe_workflow_or_none(client, workflow_id)
    if last is not None and _get_first_run_id(last) != first_run:
        last = await _follow_chain(client, await _find_run_in_chain(client, workflow_id, first_run))
    elif last is not None and last.status is WorkflowExecutionStatus.CONTINUED_AS_NEW:
        last = await _follow_chain(client, last)
    if last is None:
        return OwnerWorkflowStatus(SagaWorkflowState.GONE, "no longer known to Temporal")
    if is_run_open(last):
        state = SagaWorkflowState.RUNNING
    elif last.status is WorkflowExecutionStatus.COMPLETED:
        state = SagaWorkflowState.COMPLETED
    else:
        state = SagaWorkflowState.CLOSED
    return OwnerWorkflowStatus(state, format_run_status(last), last.task_queue, last)


def _get_first_run_id(run: WorkflowExecutionDescription) -> str:
    """Return the ID of the first run in the execution chain."""
    return run.raw_description.workflow_execution_info.first_run_id or run.run_id


async def describe_workflow(
    client: Client, workflow_id: str, run_id: str | None = None
) -> WorkflowExecutionDescription:
    """Describe the given run, by default the latest.

    Raises:
        temporalio.service.RPCError: The run does not exist, or the server is unavailable.
        UnknownStatusError: The run has a status that the SDK does not know.
    """
    timeout = TIMINGS.workflow_describe_timeout
    try:
        return await client.get_workflow_handle(workflow_id, run_id=run_id).describe(rpc_timeout=timeout)
    except ValueError as error:
        raise UnknownStatusError(workflow_id, error) from error


async def describe_workflow_or_none(
    client: Client, workflow_id: str, run_id: str | None = None
) -> WorkflowExecutionDescription | None:
    """Like `describe_workflow`, but return None if the run does not exist."""
    try:
        return await describe_workflow(client, workflow_id, run_id)
    except RPCError as error:
        if error.status in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
            return None
        raise


async def is_workflow_open(client: Client, workflow_id: str) -> bool:
    """Return whether the workflow's latest run is open, following a continue-as-new that happens meanwhile."""
    try:
        run = await describe_workflow_or_none(client, workflow_id)
        if run is not None and run.status is WorkflowExecutionStatus.CONTINUED_AS_NEW:
            run = await _follow_chain(client, run)
    except UnknownStatusError:
        return True
    return is_run_open(run)


async def list_runs(client: Client, query: str) -> AsyncIterator[WorkflowExecutionInfo]:
    """List the matching runs, newest first. `Client.list_workflows` fails at a status that the SDK does not know."""
    request = ListWorkflowExecutionsRequest(
        namespace=client.namespace, query=query, page_size=_LIST_PAGE_SIZE
    )
    while True:
        page = await client.workflow_service.list_workflow_executions(request, retry=True)
        for run in page.executions:
            yield run
        if not page.next_page_token:
            return
        request.next_page_token = page.next_page_token


def list_workflow_runs(client: Client, workflow_id: str) -> AsyncIterator[WorkflowExecutionInfo]:
    """List the runs of a workflow ID, newest first."""
    quoted = workflow_id.replace("\\", "\\\\").replace("'", "\\'")
    return list_runs(client, f"WorkflowId = '{quoted}'")


async def _find_run_in_chain(
    client: Client, workflow_id: str, first_run: str
) -> WorkflowExecutionDescription | None:
    """Find the newest listed run of a closed execution chain whose workflow ID has been reused."""
    searched = 0
    try:
        async for run in list_workflow_runs(client, workflow_id):
            description = await describe_workflow_or_none(client, workflow_id, run.execution.run_id)
            if description is not None and _get_first_run_id(description) == first_run:
                return description
            searched += 1
            if searched == _MAX_RUNS_SEARCHED:
                break
    except RPCError as error:  # the time-skipping test server cannot list workflows
        if error.status is not RPCStatusCode.UNIMPLEMENTED:
            raise
    return await describe_workflow_or_none(client, workflow_id, first_run)


async def _follow_chain(
    client: Client, run: WorkflowExecutionDescription | None
) -> WorkflowExecutionDescription | None:
    """Return the last run of the chain, or None if it was deleted. An earlier run says nothing about the end."""
    while run is not None and not is_run_open(run):
        successor = await find_next_run_id(client, run)
        if not successor:
            break
        run = await describe_workflow_or_none(client, run.id, successor)
    return run


async def find_next_run_id(client: Client, run: WorkflowExecutionDescription) -> str:
    """Return the run that follows a closed one after a reset, continue-as-new, retry or cron schedule, or ""."""
    if reset_run_id := run.raw_description.workflow_extended_info.reset_run_id:
        return reset_run_id
    events = client.get_workflow_handle(run.id, run_id=run.run_id).fetch_history_events(
        event_filter_type=WorkflowHistoryEventFilterType.CLOSE_EVENT,
        rpc_timeout=TIMINGS.workflow_describe_timeout,
    )
    end = await anext(events)
    attributes = getattr(end, end.WhichOneof("attributes") or "")
    return getattr(attributes, "new_execution_run_id", "")


class OwnerReader:
    """The two questions of `describe_saga_owner`. The sweeper replaces them, to reuse the answers."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def describe(self, saga: str) -> OwnerWorkflowStatus:
        """See `describe_owner_workflow`."""
        return await describe_owner_workflow(self._client, saga)

    async def is_forgotten(self, saga: str, run: WorkflowExecutionDescription) -> bool | None:
        """See `is_saga_forgotten`."""
        return await is_saga_forgotten(self._client, saga, run)


async def describe_saga_owner(
    client: Client,
    saga: str,
    row: Unfinished,
    *,
    grace: timedelta = timedelta(0),
    reader: OwnerReader | None = None,
) -> OwnerWorkflowStatus:
    """Like `describe_owner_workflow`, but CLOSED whenever the workflow will neither commit nor undo this saga.

    Two further cases therefore count as CLOSED:

    - The workflow has completed, and the saga has a key. Only its own block commits such a saga.
    - The workflow is running, but has left or forgotten the saga.

    After a reset, the workflow may enter the block again. It then stays RUNNING until the saga has been inactive in the
    ledger for `grace`, unless the saga is unwinding or past its pivot.

    Read the ledger again before acting on the result.
    """
    reader = reader or OwnerReader(client)
    owner = await reader.describe(saga)
    is_keyed = bool(parse_saga_id(saga).key)
    if is_keyed and owner.state is SagaWorkflowState.COMPLETED:
        return replace(owner, state=SagaWorkflowState.CLOSED)
    if owner.run is None or owner.state is not SagaWorkflowState.RUNNING:
        return owner
    if not is_keyed and not _can_outlive_unkeyed_saga(row):
        return owner

    running_without_saga = replace(
        owner, state=SagaWorkflowState.CLOSED, status_text="running without this saga"
    )
    if row.state in (SagaState.COMMITTED, SagaState.CLOSED) and not _needs_workflow_after_commit(row):
        return running_without_saga
    is_forgotten = await reader.is_forgotten(saga, owner.run)
    if not is_forgotten:
        return replace(owner, is_unconfirmed=is_forgotten is None)
    # Past a pivot, nothing is undone, so a run that enters the block later can continue even without a grace period.
    can_resume = row.state is not SagaState.UNWINDING and row.quiet < grace.total_seconds() and not row.pivot
    if can_resume and await _was_reset(client, owner.run):
        return owner
    return running_without_saga


def _can_outlive_unkeyed_saga(row: Unfinished) -> bool:
    """Return whether a workflow can be running although it has forgotten or left this saga, which has no key."""
    if row.state is SagaState.OPEN:
        # Temporal can discard the workflow task that ran a quick step.
        return row.has_quick_step or row.was_left
    return row.state is SagaState.COMMITTED and _needs_workflow_after_commit(row)


def _needs_workflow_after_commit(row: Unfinished) -> bool:
    """Return whether the workflow has yet to finish a `Saga.undo`, or to release the saga's locks."""
    is_undoing_steps = bool(row.part) and not row.epoch  # an undo workflow would have claimed the saga
    return is_undoing_steps or row.keeps_locks


async def is_saga_forgotten(
    client: Client, saga: str, run: WorkflowExecutionDescription | None = None
) -> bool | None:
    """Return whether the saga's running workflow is proven not to have it open. Without an answer, return None.

    A workflow forgets a saga through a discarded workflow task, a reset, a retry or the next cron run. The result is
    also True for a saga that has just ended, so read the ledger again before acting on it. `run` is a description of
    the workflow that is newer than the saga's row.
    """
    parts = parse_saga_id(saga)
    handle = client.get_workflow_handle(parts.workflow_id)
    try:
        if parts.key:  # a run that waits for its cron time or retry backoff answers no query
            first = await anext(
                handle.fetch_history_events(page_size=1, rpc_timeout=TIMINGS.open_saga_query_timeout)
            )
            started = first.workflow_execution_started_event_attributes
            if _is_other_execution(started, parts.execution):
                return True
        if run and run.raw_description.pending_workflow_task.attempt > _MAX_TASK_ATTEMPTS_TO_QUERY:
            return None
        answer = await _query_open_saga(client, parts.workflow_id, saga)
    except RPCError:
        return None
    if answer not in ([True], [False]):  # a worker without the plugin gives neither
        return None
    (is_open,) = answer
    return not is_open


def _is_other_execution(started: WorkflowExecutionStartedEventAttributes, execution: str) -> bool:
    """Return whether a run's first event proves that it is another retry or cron run than `SagaId.execution`."""
    return started.initiator in _NEW_EXECUTION_INITIATORS and started.continued_execution_run_id != execution


async def _query_open_saga(client: Client, workflow_id: str, saga: str) -> list[object]:
    """Return the query's results, or none if the workflow has closed. `WorkflowHandle.query` takes no headers."""
    context = WorkflowSerializationContext(namespace=client.namespace, workflow_id=workflow_id)
    converter = client.data_converter.with_context(context)
    (value,) = await converter.encode([None])
    request = QueryWorkflowRequest(
        namespace=client.namespace,
        execution=WorkflowExecution(workflow_id=workflow_id),
        query=WorkflowQuery(
            query_type=OPEN_SAGA_QUERY, header=Header(fields={OPEN_SAGA_HEADER_PREFIX + saga: value})
        ),
        query_reject_condition=QueryRejectCondition.QUERY_REJECT_CONDITION_NOT_OPEN,
    )
    response = await client.workflow_service.query_workflow(request, timeout=TIMINGS.open_saga_query_timeout)
    return await converter.decode(response.query_result.payloads)


async def _was_reset(client: Client, run: WorkflowExecutionDescription) -> bool:
    handle = client.get_workflow_handle(run.id, run_id=run.run_id)
    first = await anext(
        handle.fetch_history_events(page_size=1, rpc_timeout=TIMINGS.workflow_describe_timeout)
    )
    return first.workflow_execution_started_event_attributes.original_execution_run_id != run.run_id


async def may_have_run_without_plugin(client: Client, workflow_id: str, run_id: str | None) -> bool:
    """Return whether a closed child saga made calls, or may have, and its history shows no trace of the plugin.

    If a run has neither a call nor such a trace, the run that it continues decides. A deleted run may have made calls.
    """
    has_calls = False
    try:
        while True:
            previous = ""
            async for event in client.get_workflow_handle(workflow_id, run_id=run_id).fetch_history_events():
                if is_written_by_plugin(event):
                    return False
                if _is_call(event):
                    has_calls = True
                if not previous:
                    previous = event.workflow_execution_started_event_attributes.continued_execution_run_id
            if has_calls or not previous:
                return has_calls
            run_id = previous
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise
        return True


async def query_untracked_calls(client: Client, workflow_id: str, run_id: str | None) -> tuple[str, ...]:
    """Query a closed child saga for its calls without an undo.

    If the child may have made calls and does not answer, its workflow ID is returned as the only call.
    """
    handle = client.get_workflow_handle(workflow_id, run_id=run_id)
    with suppress(RPCError, WorkflowQueryFailedError):
        async for event in handle.fetch_history_events():  # no worker is needed for a child that never began
            has_continued = event.workflow_execution_started_event_attributes.continued_execution_run_id
            if has_continued or _is_call(event):
                report = await handle.query(
                    "rescind_report",  # `QUERY` in `saga/`, which this package must not import
                    reject_condition=common.QueryRejectCondition.NONE,  # overrides the client's default
                    rpc_timeout=TIMINGS.claim_query_timeout,
                )
                return tuple(report["beside"])
        return ()
    return (workflow_id,)


def _is_call(event: HistoryEvent) -> bool:
    """Return whether an event shows a regular or local activity, a child workflow or a Nexus operation."""
    is_local_call = event.marker_recorded_event_attributes.marker_name == LOCAL_ACTIVITY_MARKER
    return is_local_call or event.event_type in _CALL_EVENTS


def is_written_by_plugin(event: HistoryEvent) -> bool:
    """Return whether an event of a child saga's history proves that its worker has the plugin."""
    marker = event.marker_recorded_event_attributes
    if marker.marker_name == PATCH_MARKER:
        payloads = (payload for details in marker.details.values() for payload in details.payloads)
        return any(CHILD_SAGA_MARKER.encode() in payload.data for payload in payloads)
    return event.activity_task_scheduled_event_attributes.activity_type.name.startswith("rescind.")


async def has_sealed_saga(client: Client, run: WorkflowExecutionDescription) -> bool:
    """Return whether a run's history shows a successful seal of a saga without a key. It is usually near the end."""
    completed: set[int] = set()
    async for event in read_history_backwards(client, run):
        # Read backwards, an activity's completion comes before the event that scheduled it.
        completed.add(event.activity_task_completed_event_attributes.scheduled_event_id)
        has_succeeded = (
            event.event_id in completed or "result" in event.marker_recorded_event_attributes.details
        )
        if has_succeeded and is_unkeyed_seal(read_scheduled(event)):
            return True
    return False


async def has_had_worker(client: Client, run: WorkflowExecutionDescription) -> bool:
    """Return whether a worker has started a workflow task of a run, apart from those that a reset has copied."""
    async for event in read_history_backwards(client, run):
        if event.workflow_task_failed_event_attributes.base_run_id:
            break
        if event.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_STARTED:
            return True
    return False


async def read_history_backwards(
    client: Client, run: WorkflowExecutionDescription
) -> AsyncIterator[HistoryEvent]:
    """Yield a run's events, newest first."""
    request = GetWorkflowExecutionHistoryReverseRequest(
        namespace=client.namespace,
        execution=WorkflowExecution(workflow_id=run.id, run_id=run.run_id),
        maximum_page_size=_HISTORY_PAGE_SIZE,
    )
    while True:
        page = await client.workflow_service.get_workflow_execution_history_reverse(request, retry=True)
        for event in page.history.events:
            yield event
        if not page.next_page_token:
            return
        request.next_page_token = page.next_page_token
