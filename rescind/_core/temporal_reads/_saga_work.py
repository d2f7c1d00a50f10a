"""Decides which of a workflow's pending activities and children belong to one of its sagas."""

from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.workflow.v1 import PendingActivityInfo, PendingChildExecutionInfo
from temporalio.client import Client, WorkflowExecutionDescription

from rescind._core._timings import TIMINGS
from rescind._core.encryption._config import get_workflow_converter
from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._states import SagaState
from rescind._core.protocol._system_workflows import RECONCILE_WORKFLOW, UNDO_SAGA_WORKFLOW
from rescind._core.temporal_reads._call_decoder import decode_input, read_named_saga
from rescind._core.temporal_reads._history_cache import HistoryCache
from rescind._core.temporal_reads._run_events import STEP_ACTIVITY_ID, RunEvents, read_parent_saga

_keys_by_child_run: HistoryCache[str | None] = HistoryCache()


class InputNames(NamedTuple):
    """What an activity's input names. Both are empty for a call of the application.

    Attributes:
        saga: The saga for which the activity works.
        called_step: The step, if the activity is that step's call. Only then can the application have chosen its ID.
    """

    saga: str = ""
    called_step: str = ""


@dataclass(frozen=True)
class SagaWork:
    """Work belongs to the saga that its input or header names.

    Nothing records which block started any other work, so that counts for each saga of the workflow until its seal.

    Attributes:
        client: A client for the saga's namespace.
        saga: The saga's ID without the namespace.
        state: The saga's state in the ledger.
    """

    client: Client
    saga: str
    state: SagaState = SagaState.OPEN

    @property
    def includes_unnamed(self) -> bool:
        """Whether the saga may wait for work that names no saga."""
        return self.state not in (SagaState.SEALED, SagaState.COMMITTED)

    def is_shared(self, run: WorkflowExecutionDescription) -> bool:
        """Return whether a run can have other work than this saga's.

        That is true of the saga's own workflow, and callers then filter its work with the `includes_` members. A child,
        an undo or a reconciliation counts as a whole.
        """
        return run.id == parse_saga_id(self.saga).workflow_id

    async def read_input(
        self, run: WorkflowExecutionDescription, scheduled: HistoryEvent
    ) -> InputNames | None:
        """Return what an activity's input names, or None if it is unreadable."""
        events = RunEvents(self.client.namespace, run.id, run.run_id, workflow_type=run.workflow_type)
        activity = events.add_event(scheduled)
        call = await decode_input(self.client.data_converter, activity) if activity else None
        if call is None:
            return None
        owner = call.saga_ref
        is_call = isinstance(call.tool_input, ForwardInput)
        return InputNames(owner.saga if owner else "", call.step_name if is_call else "")

    def includes_activity(self, pending: PendingActivityInfo, names: InputNames | None) -> bool:
        """Return whether the saga waits for an activity. `names` is the result of `read_input`, or None if unread.

        The activity's ID counts only if its input names no saga. For the key `a`, `a~charge#1` is included and
        `b~charge#1` is not. An ID such as `7` is included if `includes_unnamed` is true.
        """
        key = parse_saga_id(self.saga).key
        activity_id = pending.activity_id
        if names and names.saga:
            return parse_saga_id(names.saga).key == key
        # A readable input that names no saga is not a step's, whatever the ID looks like.
        may_be_step = names is None and STEP_ACTIVITY_ID.fullmatch(activity_id) is not None
        if not key:
            return self.includes_unnamed or may_be_step or is_internal_activity(pending.activity_type.name)
        if activity_id.startswith(f"{key}~"):
            return True
        is_of_other_key = may_be_step and "~" in activity_id
        return self.includes_unnamed and not is_of_other_key

    async def includes_child(self, child: PendingChildExecutionInfo) -> bool:
        """Decide about a child of the saga's workflow by its first event."""
        key = None
        with suppress(Exception):  # from the server or an application's codec; the child then names no saga
            key = await _keys_by_child_run.get(child.run_id, lambda: self._read_saga_key(child))
        return self.includes_unnamed if key is None else key == parse_saga_id(self.saga).key

    async def _read_saga_key(self, child: PendingChildExecutionInfo) -> tuple[str | None, bool]:
        """Return the key of the saga that a child names, or None, and whether that result may be cached.

        The cache is by run ID, which a child lacks until it has started.
        """
        handle = self.client.get_workflow_handle(child.workflow_id)
        events = handle.fetch_history_events(page_size=1, rpc_timeout=TIMINGS.workflow_describe_timeout)
        started = (await anext(events)).workflow_execution_started_event_attributes
        saga: str | None
        if child.workflow_type_name in (UNDO_SAGA_WORKFLOW, RECONCILE_WORKFLOW):
            converter = get_workflow_converter(self.client, child.workflow_id)
            [params] = await converter.decode(started.input.payloads[:1])
            saga = read_named_saga(params)
        else:
            saga = read_parent_saga(started.header.fields)
        key = parse_saga_id(saga).key if saga else None
        return key, bool(child.run_id)
