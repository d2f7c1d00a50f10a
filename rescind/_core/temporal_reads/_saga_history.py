"""Reads from Temporal what a saga's workflow did that the ledger does not know, before another workflow undoes it.

A call without an undo names its saga in a header. The history has no headers of a local activity or Nexus operation,
and an old history has none at all. If a run has such calls, its workflow is asked which of them belong to the saga.
Without an answer, every local activity since the run's first step counts.

The list of undeclared calls that is rebuilt for a terminated workflow can therefore be wrong in these ways:

- It is empty if Temporal has already deleted the history.
- It lacks the calls that a signal or Update handler made before the commit.
- If no worker answers the query, it may lack the last Nexus operations, and may include local activities from outside
  the saga.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import timedelta
from typing import NamedTuple

from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client, WorkflowQueryFailedError, WorkflowQueryRejectedError
from temporalio.common import QueryRejectCondition
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.ledger._recovery import SagaOutline
from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._checkpoint import (
    KEYED_SAGAS_HEADER,
    SAGA_HEADER,
    KeyedSagasHeader,
    SagaCheckpoint,
    make_untracked_header,
)
from rescind._core.protocol._keys import parse_saga_id, prefix_with_saga_key, shorten_activity_id
from rescind._core.protocol._payloads import SealInput, SettleInput, StepRef
from rescind._core.protocol._saga_activities import DECLARE_PIVOT_ACTIVITY, SEAL_ACTIVITY, SEAL_ACTIVITY_NAME
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.temporal_reads._call_decoder import decode_input, is_of_step
from rescind._core.temporal_reads._completed_steps import CompletionEvents
from rescind._core.temporal_reads._run_events import ActivityEvents, read_parent_saga
from rescind._core.temporal_reads._workflow_status import describe_owner_workflow, is_written_by_plugin

_MAX_READ_ATTEMPTS = 3


class _LocalCall(NamedTuple):
    """A local activity that counts as a call of the application.

    Attributes:
        name: The activity's type.
        possible_step: The step that its ID names, if its marker cannot show whether it belongs to that step, as after
            a quick step's timeout. Otherwise empty. The activity is not a call if that step is recorded elsewhere.
    """

    name: str
    possible_step: str


class _Run(CompletionEvents):
    """One run of the saga's workflow, or of a child saga.

    Attributes:
        calls: The names of the application's calls, whether or not they belong to the saga. Those that do are
            collected in `SagaHistory.untracked_calls`.
        local_calls: The calls that were local activities, and came after `may_have_saga` was set. They count as the
            saga's if the workflow does not answer the query.
        steps: The steps that the history shows, as they are named in activity IDs.
        is_ours_by_kind: Whether regular activities are Rescind's, by their type and by whether their ID has a step's
            form. A codec may be too slow to decode the input of each.
        may_have_saga: Whether the run has had an activity that is or may be Rescind's.
        was_stopped: Whether the run was terminated or timed out.
        has_plugin: Whether the history proves that the worker of a child saga had the plugin.
    """

    def __init__(self, namespace: str, workflow_id: str, run_id: str) -> None:
        super().__init__(namespace, workflow_id, run_id)
        self.calls = set[str]()
        self.steps = set[str]()
        self.local_calls: list[_LocalCall] = []
        self.is_ours_by_kind: dict[tuple[str, bool], bool | None] = {}
        self.may_have_saga = False
        self.was_stopped = False
        self.has_plugin = False


class SagaHistory:
    """What the histories show about one saga.

    Attributes:
        untracked_calls: The calls without an undo, including those of child sagas and of runs that a reset discarded.
        ledger_steps: The steps that the ledger has, as they are named in activity IDs, if the caller has set them.
        has_completed: Whether a run of the workflow has completed, even if it was reset afterwards.
        completions: The steps that somebody has completed in Temporal, and that their run has not settled.
    """

    def __init__(self, client: Client, saga: str, query_timeout: timedelta | None) -> None:
        self._client = client
        self._saga = saga
        self._query_timeout = query_timeout
        self._id = parse_saga_id(saga)
        self._header_prefix = make_untracked_header(saga, "")
        self._unread_runs: list[tuple[str, str]] = []  # workflow ID and run ID
        self._final_seals: list[tuple[ActivityEvents, SealInput]] = []
        self.untracked_calls: list[str] = []
        self.ledger_steps: set[str] = set()
        self.has_completed = False
        self.completions: list[SettleInput] = []
        self._announcements: list[tuple[ActivityEvents, StepRef]] = []

    @property
    def pivots(self) -> list[StepRef]:
        """The calls to the pivot whose announcement, a `DECLARE_PIVOT_ACTIVITY`, the ledger has accepted."""
        return [step for call, step in self._announcements if call.has_succeeded]

    @property
    def final_seal(self) -> SealInput | None:
        """The final commit that the workflow has scheduled, unless the ledger rejected it.

        The claim of an undo sends this to the ledger, so a wrong result here commits a saga.
        """
        return next((seal for call, seal in self._final_seals if call.ending != "failed"), None)

    async def read(self, run_ids: Iterable[str]) -> None:
        """Read these runs of the saga's workflow, and those that they lead to. Skip any that Temporal has deleted.

        Raises:
            temporalio.service.RPCError: The server is unavailable.
        """
        self._unread_runs = [(self._id.workflow_id, run_id) for run_id in run_ids]
        seen = set[tuple[str, str]]()
        while self._unread_runs:  # reading a run appends the runs that it leads to
            address = self._unread_runs.pop(0)
            if address not in seen:
                seen.add(address)
                await self._read_run(_Run(self._client.namespace, *address))

    def add_calls(self, names: Iterable[str]) -> None:
        """Add calls without an undo."""
        self.untracked_calls = [*dict.fromkeys((*self.untracked_calls, *names))]

    async def _read_run(self, run: _Run) -> None:
        handle = self._client.get_workflow_handle(run.workflow_id, run_id=run.run_id)
        try:
            async for event in handle.fetch_history_events():
                run.has_plugin = run.has_plugin or is_written_by_plugin(event)
                if call := run.add_event(event):
                    await self._read_activity(run, call)
                else:
                    self._read_event(run, event)
        except RPCError as error:
            if error.status not in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
                raise
            return
        self._unread_runs += [(run.workflow_id, base) for base in run.reset_run_ids]
        self.completions += [
            step for step in await run.list_completions(self._client) if step.saga == self._saga
        ]
        if not (self._is_root(run) or run.has_plugin or run.steps):
            self.add_calls(
                sorted(run.calls)
            )  # without the plugin, a child saga neither records nor marks a call
        elif self._needs_query(run):
            await self._add_unmarked_calls(run)

    def _needs_query(self, run: _Run) -> bool:
        """Return whether the saga may have made calls in a run that no header shows."""
        if self.final_seal:  # a seal lists the calls before it
            return False
        if not run.calls <= set(self.untracked_calls):
            return True
        # Only the query knows a tool that an agent ran in the workflow itself after the last activity.
        return self._is_root(run) and not run.was_stopped

    async def _add_unmarked_calls(self, run: _Run) -> None:
        """Add the calls that the workflow reports or, if it does not answer, the run's local activities."""
        reported = await self._query_calls(run)
        if reported is None:
            steps = run.steps | self.ledger_steps
            self.add_calls(call.name for call in run.local_calls if call.possible_step not in steps)
        elif run.was_stopped:
            # If a step completed just before a termination, the query runs on to a next call that was never made.
            self.add_calls(name for name in reported if name in run.calls)
        else:
            self.add_calls(reported)

    async def _query_calls(self, run: _Run) -> list[str] | None:
        """Return the calls that the workflow reports, or None if it does not answer."""
        handle = self._client.get_workflow_handle(run.workflow_id, run_id=run.run_id)
        if not self._query_timeout:
            return None
        with suppress(RPCError, WorkflowQueryFailedError, WorkflowQueryRejectedError):
            report = await handle.query(
                "rescind_report",  # `QUERY` in `saga/`, which this package must not import
                args=[self._id.key] if self._id.key and self._is_root(run) else [],
                reject_condition=QueryRejectCondition.NONE,  # overrides the client's default
                rpc_timeout=self._query_timeout,
            )
            if report:
                return [*report["beside"]] if report["saga"] == self._saga else []
        return None

    def _is_root(self, run: _Run) -> bool:
        return run.workflow_id == self._id.workflow_id

    def _read_event(self, run: _Run, event: HistoryEvent) -> None:
        kind = str(event.WhichOneof("attributes"))
        is_root = self._is_root(run)
        match kind.removesuffix("_event_attributes"):
            case "workflow_execution_started":
                self._add_inherited_calls(event.workflow_execution_started_event_attributes.header.fields)
            case "nexus_operation_scheduled":
                operation = event.nexus_operation_scheduled_event_attributes
                if operation.endpoint:
                    run.calls.add(f"{operation.endpoint}/{operation.service}/{operation.operation}")
            case "child_workflow_execution_started":
                self._read_child_start(run, event)
            case "start_child_workflow_execution_initiated":
                self._add_marked_calls(
                    event.start_child_workflow_execution_initiated_event_attributes.header.fields
                )
            case "workflow_execution_continued_as_new" if not is_root:
                following = event.workflow_execution_continued_as_new_event_attributes.new_execution_run_id
                self._unread_runs.append((run.workflow_id, following))
            case "workflow_execution_completed" if is_root:
                self.has_completed = True
            case "workflow_execution_terminated" | "workflow_execution_timed_out":
                run.was_stopped = True
            case _:
                pass

    def _add_marked_calls(self, headers: Iterable[str]) -> None:
        """Add the calls that these header names attribute to the saga. See `make_untracked_header`."""
        prefix = self._header_prefix
        self.add_calls(sorted(name.removeprefix(prefix) for name in headers if name.startswith(prefix)))

    def _add_inherited_calls(self, headers: Mapping[str, Payload]) -> None:
        """Add the calls of the runs before a continue-as-new."""
        with suppress(ValueError):  # a codec may cover the values of headers
            if SAGA_HEADER in headers:
                checkpoint = SagaCheckpoint.model_validate_json(headers[SAGA_HEADER].data)
                # The header has the checkpoint of a child saga, or else of the saga without a key.
                is_own = checkpoint.under.saga == self._saga if checkpoint.under else not self._id.key
                if is_own:
                    self.add_calls(checkpoint.beside)
            if KEYED_SAGAS_HEADER in headers:
                keyed = KeyedSagasHeader.model_validate_json(headers[KEYED_SAGAS_HEADER].data)
                passed = keyed.resumable | {key: saga.checkpoint for key, saga in keyed.interrupted.items()}
                passed[""] = SagaCheckpoint(beside=keyed.untracked_calls)  # the sealed saga without a key
                if keyed.execution == self._id.execution and self._id.key in passed:
                    self.add_calls(passed[self._id.key].beside)

    async def _read_activity(self, run: _Run, call: ActivityEvents) -> None:
        """Read an activity when it is scheduled. Later events fill in the outcome of `call`."""
        self._add_marked_calls(call.scheduled.header.fields)
        await self._note_activity(run, call)
        # A long step name ends in `~` and a hash, so only the input can confirm whose announcement this is.
        if call.name == DECLARE_PIVOT_ACTIVITY.name and call.scheduled.activity_id.startswith(self._id.key):
            await self._read_announcement(call)
        elif call.name == SEAL_ACTIVITY_NAME and call.saga_key == self._id.key:
            await self._read_seal(call)

    async def _note_activity(self, run: _Run, call: ActivityEvents) -> None:
        """Count an activity as Rescind's or, unless that is proven, as the application's own.

        An undecided one, such as a quick step that timed out, counts as a call, but may also have begun the saga.
        """
        name = call.name
        parts = call.id_parts
        step = parts["step"] if parts else ""
        if call.is_local:
            is_ours = await self._is_rescind_activity(call)
        else:
            kind = (name, bool(step))
            if kind not in run.is_ours_by_kind:
                run.is_ours_by_kind[kind] = await self._is_rescind_activity(call)
            is_ours = run.is_ours_by_kind[kind]
        is_undecided = is_ours is None

        if not is_ours:
            run.calls.add(name)
            if call.is_local and run.may_have_saga:
                run.local_calls.append(_LocalCall(name, possible_step=step if is_undecided else ""))
        elif step:
            run.steps.add(step)
        if is_ours or is_undecided:
            run.may_have_saga = True

    async def _is_rescind_activity(self, call: ActivityEvents) -> bool | None:
        """Return whether an activity is internal or belongs to a step, or None if its events do not show that."""
        if call.is_internal:
            return True
        return await is_of_step(self._client.data_converter, call)

    async def _read_announcement(self, call: ActivityEvents) -> None:
        decoded = await decode_input(self._client.data_converter, call)
        if decoded and decoded.step and decoded.saga == self._saga:
            self._announcements.append((call, decoded.step))

    async def _read_seal(self, call: ActivityEvents) -> None:
        """Keep the saga's first final seal that has not failed, in the form that commits and releases the locks."""
        decoded = await decode_input(self._client.data_converter, call)
        seal = decoded.read_input(SEAL_ACTIVITY) if decoded else None
        if seal is None or seal.saga != self._saga:
            return
        is_final = seal.final or seal.is_provisional
        if is_final and not self.final_seal:
            commit = seal.model_copy(update={"final": True, "keeps_locks": False})
            self._final_seals.append((call, commit))
            self.add_calls(seal.untracked_calls)

    def _read_child_start(self, run: _Run, event: HistoryEvent) -> None:
        """Read a child saga's run later, unless it belongs to another saga. Count any other child as a call."""
        child = event.child_workflow_execution_started_event_attributes
        if SAGA_HEADER in child.header.fields:
            if read_parent_saga(child.header.fields) not in (None, self._saga):
                return
            self._unread_runs.append((child.workflow_execution.workflow_id, child.workflow_execution.run_id))
        elif child.workflow_type.name and not is_internal_activity(child.workflow_type.name):
            run.calls.add(child.workflow_type.name)


async def read_saga_history(
    client: Client, saga: str, outline: SagaOutline | None, query_timeout: timedelta | None
) -> SagaHistory:
    """Read a saga's histories in an activity. If they are too long for that, the workflow counts as a call.

    Without a `query_timeout`, the workflow is not asked.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
        TimeoutError: The server was slow, and the activity should be retried.
    """
    history = SagaHistory(client, saga, query_timeout)
    workflow_id = parse_saga_id(saga).workflow_id
    effects = outline.effects if outline else ()
    history.add_calls(outline.untracked_calls if outline else ())
    history.ledger_steps = {
        shorten_activity_id(prefix_with_saga_key(saga, effect.key.removeprefix(f"{saga}/")))
        for effect in effects
    }
    # After a workflow retry, or a later continue-as-new, the last run is not the one that had the saga.
    origins = (parse_origin(effect.origin) for effect in reversed(effects))
    step_run = next(
        (origin.run_id for origin in origins if origin and origin.workflow_id == workflow_id), None
    )
    last_run = (await describe_owner_workflow(client, saga)).run
    try:
        async with asyncio.timeout(TIMINGS.history_read_seconds):
            await history.read(filter(None, (step_run, last_run.run_id if last_run else None)))
    except TimeoutError:
        if not activity.in_activity() or activity.info().attempt < _MAX_READ_ATTEMPTS:
            raise
        history.add_calls([f"{workflow_id} (its history was not read to the end)"])
    return history
