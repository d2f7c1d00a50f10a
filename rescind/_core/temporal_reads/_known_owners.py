"""Finds out who owns some sagas, such as one page of a sweep, with as few requests to Temporal as possible.

A description is free and needs no worker. A Query is billed and needs one, so its answer is kept in the ledger until
the workflow or the saga changes.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Self

from temporalio.client import Client, WorkflowExecutionDescription

from rescind._core._timings import TIMINGS
from rescind._core.ledger._connection import LedgerConnection
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._waiters import SweepNote, WaitingSagas
from rescind._core.protocol._keys import split_saga_id
from rescind._core.temporal_reads._workflow_status import OwnerReader, OwnerWorkflowStatus, is_run_open

_MAX_QUERIES_PER_QUEUE = 10


class KnownOwners(OwnerReader):
    """An `OwnerReader` that describes each workflow once, and sends no Query unless `ask` is called.

    A caller runs `describe_saga_owner` with this reader. If the owner is unconfirmed, it calls `ask` and runs that
    function again. `remember` then stores the answer in the saga's note, where the next reader finds it.
    """

    def __init__(self, client: Client, sagas: WaitingSagas, notes: Iterable[SweepNote]) -> None:
        super().__init__(client)
        self._sagas = sagas
        self._notes = {strip_namespace(note.saga): note for note in notes}
        self._owners: dict[tuple[str, str], asyncio.Future[OwnerWorkflowStatus]] = {}
        self._answers: dict[str, bool | None] = {}  # the results of `is_saga_forgotten`, by saga
        self._slots: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_MAX_QUERIES_PER_QUEUE)
        )
        # By task queue, the time from which `ask` sends no more Queries.
        self._deadlines: dict[str, float] = {}

    @classmethod
    async def load(cls, client: Client, ledger: LedgerConnection, saga_ids: Sequence[str]) -> Self:
        """Read the notes first, so that a change to a saga during its Query invalidates the answer."""
        sagas = WaitingSagas(ledger)
        return cls(client, sagas, await sagas.list_notes(saga_ids) if saga_ids else ())

    async def describe(self, saga: str) -> OwnerWorkflowStatus:
        """Describe the saga's workflow, and reuse the noted answer if the workflow has not changed since."""
        workflow = split_saga_id(saga)
        if workflow not in self._owners:
            self._owners[workflow] = asyncio.ensure_future(super().describe(saga))
        owner = await self._owners[workflow]
        note = self._notes.get(saga)
        if note and note.run_state and note.run_state == _format_run_state(owner.run):
            self._answers[saga] = note.is_forgotten
            return replace(owner, is_unchanged=True)
        return owner

    async def is_forgotten(self, saga: str, run: WorkflowExecutionDescription) -> bool | None:
        """Return what the workflow has answered in its present state, if anything."""
        return self._answers.get(saga)

    async def ask(self, saga: str) -> None:
        """Query a workflow, unless its task queue has used up its time or has let another Query time out."""
        run = (await self.describe(saga)).run
        assert run is not None  # noqa: S101  (only an open run is unconfirmed)
        async with self._slots[run.task_queue]:
            began = time.monotonic()
            deadline = self._deadlines.setdefault(run.task_queue, began + TIMINGS.sweep_query_seconds)
            if began >= deadline:
                return
            answer = await super().is_forgotten(saga, run)
            self._answers[saga] = answer
            # The server gives up a little before the client does, so half of the timeout counts as a timeout.
            timeout_seconds = TIMINGS.open_saga_query_timeout.total_seconds() / 2
            if answer is None and time.monotonic() - began > timeout_seconds:
                self._deadlines[run.task_queue] = began  # a time in the past, which ends this queue's Queries

    async def remember(self, saga: str, owner: OwnerWorkflowStatus) -> None:
        """Record that a saga has been handled, if its workflow has answered or has closed.

        Call this only after handling it. Until something changes, later readers report it as `is_unchanged`, which
        callers take as a reason to skip work.
        """
        state = _format_run_state(owner.run)
        note = self._notes.get(saga)
        if not state or not note or owner.is_unchanged:
            return
        answer = self._answers.get(saga)
        if answer is not None or not is_run_open(owner.run):
            await self._sagas.record_note(replace(note, run_state=state, is_forgotten=answer))


def _format_run_state(run: WorkflowExecutionDescription | None) -> str | None:
    """Return a stored text that changes whenever the run does, or None if no text can show that.

    None is returned during a workflow task, which may run quick steps and then be discarded without an event. The text
    is only compared for equality, so a new format just makes the stored notes stale.
    """
    if run is None:
        return "gone"
    is_busy = is_run_open(run) and run.raw_description.HasField("pending_workflow_task")
    return None if is_busy else f"{run.run_id}/{run.history_length}"
