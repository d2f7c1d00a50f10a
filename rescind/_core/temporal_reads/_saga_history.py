"""Reads from Temporal what a saga's workflow did that the ledger does not know, before another workflow undoes it.

A call without an undo names its saga in a header. The history has no headers of a local activity or Nexus operation,
and none from releases before 0.6.0. If a run has such calls, its workflow is asked which of them belong to the saga.
Without an answer, every local activity since the run's first step counts.

The list of undeclared calls that is rebuilt for a terminated workflow can therefore be wrong in these ways:

- It is empty if Temporal has already deleted the history.
- It lacks the calls that a signal or Update handler made before the commit.
- If no worker answers the query, it may lack the last Nexus operations, and may include local activities from outside
  the saga.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import timedelta

from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client, WorkflowQueryFailedError, WorkflowQueryRejectedError
from temporalio.common import QueryRejectCondition
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.ledger._recovery import SagaOutline
from rescind._core.protocol._checkpoint import (
    KEYED_SAGAS_HEADER,
    SAGA_HEADER,
    KeyedSagasHeader,
    SagaCheckpoint,
    make_untracked_header,
)
from rescind._core.protocol._keys import parse_saga_id, prefix_with_saga_key, shorten_activity_id
from rescind._core.protocol._payloads import SealInput, StepRef, is_internal_activity, parse_origin
from rescind._core.protocol._saga_activities import DECLARE_PIVOT_ACTIVITY, SEAL_ACTIVITY_NAME
from rescind._core.temporal_reads._run_events import ActivityEvents, RunEvents
from rescind._core.temporal_reads._workflow_status import describe_owner_workflow

_MAX_READ_ATTEMPTS = 3


class _Run(RunEvents):
    """One run of the saga's workflow, or of a child saga.

    Attributes:
        calls: The names of the application's calls, whether or not they belong to the saga.
        local_calls: Those that were local activities, and followed one of Rescind's activities. With each comes the
            step that it belongs to if that step is on record elsewhere, as after a quick step's timeout.
        steps: The steps that the history shows, as they are named in activity IDs.
        step_types: Whether regular activities of a type and form of ID are steps. A codec may be too slow to ask
            about each.
        was_stopped: Whether the run was terminated or timed out.
    """

    def __init__(self, namespace: str, workflow_id: str, run_id: str) -> None:
        super().__init__(namespace, workflow_id, run_id)
        self.calls = set[str]()
        self.steps = set[str]()
        self.local_calls: list[tuple[str, str]] = []
        self.step_types: dict[tuple[str, bool], bool | None] = {}
        self.has_begun = self.was_stopped = False


class SagaHistory:
    """What the histories show about one saga.

    Attributes:
        untracked_calls: The calls without an undo, including those of child sagas and of runs that a reset discarded.
        ledger_steps: The steps that the ledger has, as they are named in activity IDs, if the caller has set them.
        has_completed: Whether a run of the workflow has completed, even if it was reset afterwards.
    """

    def __init__(self, client: Client, saga: str, query_timeout: timedelta | None) -> None:
        self._client = client
        self._saga = saga
        self._query_timeout = query_timeout
        self._id = parse_saga_id(saga)
        self._header_prefix = make_untracked_header(saga, "")
        self._runs: list[tuple[str, str]] = []
        self._final_seals: list[tuple[ActivityEvents, SealInput]] = []
        self.untracked_calls: list[str] = []
        self.ledger_steps: set[str] = set()
        self.has_completed = False
        self._announcements: list[tuple[ActivityEvents, StepRef]] = []

    @property
    def pivots(self) -> list[StepRef]:
        """The calls to the pivot whose announcement the ledger has accepted."""
        return [step for call, step in self._announcements if call.has_succeeded]

    @property
    def final_seal(self) -> SealInput | None:
        """The final commit that the workflow has scheduled, unless the ledger rejected it."""
        return next((seal for call, seal in self._final_seals if call.ending != "failed"), None)

    async def read(self, run_ids: Iterable[str]) -> None:
        """Read these runs of the saga's workflow, and those that they lead to. Skip any that Temporal has deleted.

        Raises:
            temporalio.service.RPCError: The server is unavailable.
        """
        self._runs = [(self._id.workflow_id, run_id) for run_id in run_ids]
        seen = set[tuple[str, str]]()
        for address in self._runs:  # the list grows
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
                if call := run.add_event(event):
                    await self._read_activity(run, call)
                else:
                    self._read_event(run, event)
        except RPCError as error:
            if error.status not in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
                raise
            return
        self._runs += [(run.workflow_id, base) for base in run.reset_run_ids]
        # Only the query knows a tool that an agent ran in the workflow itself after the last activity.
        is_known = run.calls <= set(self.untracked_calls) and (run.was_stopped or not self._is_root(run))
        if not (is_known or self.final_seal):  # a seal lists the calls before it
            names = await self._query_calls(run)
            # If a step completed just before a termination, the query runs on to a next call that was never made.
            made = (name for name in names or () if name in run.calls or not run.was_stopped)
            steps = run.steps | self.ledger_steps
            local = (name for name, step in run.local_calls if step not in steps)
            self.add_calls(local if names is None else made)

    async def _query_calls(self, run: _Run) -> list[str] | None:
        """Return the calls that the workflow reports, or None if it does not answer."""
        handle = self._client.get_workflow_handle(run.workflow_id, run_id=run.run_id)
        if not self._query_timeout:
            return None
        with suppress(RPCError, WorkflowQueryFailedError, WorkflowQueryRejectedError):
            report = await handle.query(
                "rescind_report",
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
            case "nexus_operation_scheduled" | "child_workflow_execution_started":
                self._read_other_call(run, event)
            case "start_child_workflow_execution_initiated":
                self._add_marked_calls(
                    event.start_child_workflow_execution_initiated_event_attributes.header.fields
                )
            case "workflow_execution_continued_as_new" if not is_root:
                following = event.workflow_execution_continued_as_new_event_attributes.new_execution_run_id
                self._runs.append((run.workflow_id, following))
            case ending:
                self.has_completed |= is_root and ending == "workflow_execution_completed"
                run.was_stopped |= ending in ("workflow_execution_terminated", "workflow_execution_timed_out")

    def _add_marked_calls(self, headers: Iterable[str]) -> None:
        prefix = self._header_prefix
        self.add_calls(sorted(name.removeprefix(prefix) for name in headers if name.startswith(prefix)))

    def _add_inherited_calls(self, headers: Mapping[str, Payload]) -> None:
        """Add the calls of the runs before a continue-as-new."""
        with suppress(ValueError):  # a codec may cover the values of headers
            if SAGA_HEADER in headers:
                checkpoint = SagaCheckpoint.model_validate_json(headers[SAGA_HEADER].data)
                is_own = checkpoint.under.saga == self._saga if checkpoint.under else not self._id.key
                self.add_calls(checkpoint.beside if is_own else ())
            if KEYED_SAGAS_HEADER in headers:
                keyed = KeyedSagasHeader.model_validate_json(headers[KEYED_SAGAS_HEADER].data)
                passed = keyed.resumable | {key: saga.checkpoint for key, saga in keyed.interrupted.items()}
                passed[""] = SagaCheckpoint(beside=keyed.untracked_calls)
                if keyed.execution == self._id.execution and self._id.key in passed:
                    self.add_calls(passed[self._id.key].beside)

    async def _note_activity(self, run: _Run, call: ActivityEvents) -> None:
        """Count an activity as Rescind's or as the application's own."""
        name = call.scheduled.activity_type.name
        is_local = call.context.is_local
        step = parts["step"] if (parts := call.id_parts) else ""
        known = dict[tuple[str, bool], bool | None]() if is_local else run.step_types
        if (kind := (name, bool(step))) not in known:
            known[kind] = is_internal_activity(name) or await call.is_of_step(self._client.data_converter)
        if known[kind]:
            run.steps.update(filter(None, [step]))
        else:
            run.calls.add(name)
            if is_local and run.has_begun:
                run.local_calls.append((name, step if known[kind] is None else ""))
        run.has_begun |= known[kind] is not False

    async def _read_activity(self, run: _Run, call: ActivityEvents) -> None:
        scheduled = call.scheduled
        name = call.scheduled.activity_type.name
        self._add_marked_calls(scheduled.header.fields)
        await self._note_activity(run, call)
        if call.context.is_local:  # the history does not have its input
            return
        # A long step name ends in `~` and a hash, so only the input can confirm whose announcement this is.
        is_pivot = name == DECLARE_PIVOT_ACTIVITY.name and scheduled.activity_id.startswith(self._id.key)
        if not is_pivot and (
            name != SEAL_ACTIVITY_NAME or scheduled.activity_id.rpartition("~")[0] != self._id.key
        ):
            return
        with suppress(Exception):  # an application's codec may raise anything
            converter = self._client.data_converter.with_context(call.context)
            params = (await converter.decode(scheduled.input.payloads))[0]
            if is_pivot:
                step = StepRef.model_validate(params)
                self._announcements += [(call, step)] if step.saga == self._saga else []
                return
            seal = SealInput.model_validate(params)
            if seal.saga == self._saga and (seal.final or seal.is_provisional) and not self.final_seal:
                self._final_seals.append(
                    (call, seal.model_copy(update={"final": True, "keeps_locks": False}))
                )
                self.add_calls(seal.untracked_calls)

    def _read_other_call(self, run: _Run, event: HistoryEvent) -> None:
        operation = event.nexus_operation_scheduled_event_attributes
        child = event.child_workflow_execution_started_event_attributes
        if operation.endpoint:
            run.calls.add(f"{operation.endpoint}/{operation.service}/{operation.operation}")
        elif SAGA_HEADER in child.header.fields:
            with suppress(ValueError, KeyError):  # a codec may cover the value
                if json.loads(child.header.fields[SAGA_HEADER].data)["under"]["saga"] != self._saga:
                    return
            self._runs.append((child.workflow_execution.workflow_id, child.workflow_execution.run_id))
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
    history.add_calls(outline.untracked_calls if outline else ())
    history.ledger_steps = {
        shorten_activity_id(prefix_with_saga_key(saga, effect.key.removeprefix(f"{saga}/")))
        for effect in (outline.effects if outline else ())
    }
    # After a workflow retry, or a later continue-as-new, the last run is not the one that had the saga.
    origins = (parse_origin(effect.origin) for effect in reversed(outline.effects if outline else ()))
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
