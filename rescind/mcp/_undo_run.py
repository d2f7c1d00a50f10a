"""Undoes changes of any number of servers, for a chat or a terminal.

The requester holds the servers' request locks and starts one workflow for each change, which a proxy of that change's
server runs. Only the ledger records how far it got, so an undo that was interrupted is simply requested again.
"""

import asyncio
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, TypeAlias

from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind import RescindError
from rescind._core.contract._errors import get_cause_message
from rescind.history import MAX_CHANGES, Change, UndoChangesInput, UndoStatus
from rescind.ledger import Ledger, LedgerError
from rescind.mcp._inspector import UNDO_TIMEOUT, Inspector
from rescind.mcp._recorded_worker import run_recorded_worker
from rescind.mcp._records import UpstreamFolder, format_task_queue, format_workflow_prefix
from rescind.mcp._resources import Resource, read_resources
from rescind.mcp._responses import JsonObject
from rescind.mcp._scheduler import describe_lock_holder, track_undo
from rescind.mcp._selection import Selection, UndoRejected, UndoRequest, fetch_effect, select_changes
from rescind.mcp._undo_plan import ATTEMPTED_STATUSES, PlannedUndo, complete_plan
from rescind.mcp._workflows import InspectInput, Inspection, InspectWorkflow, UndoWorkflow
from rescind.mcp._write_lock import Roster, WriteLock
from rescind.plans import redact_secrets

ProgressHandler: TypeAlias = Callable[[int, int, str], Awaitable[None]]
"""Receives the number of finished changes, their total and a message."""

_BATCH_SIZE = 500
"""Keeps an inspection within Temporal's payload limit."""

_WORKER_CHECK_SECONDS = 2.0
_FAILURES = (WorkflowFailureError, ApplicationError, RPCError, LedgerError, RescindError)


class UndoStopped(Exception):
    """Temporal, the ledger or a server failed."""


class UndoRun:
    """One dry run or undo.

    Args:
        client: A client of the proxies' Temporal server.
        ledger: Their ledger.
        ledger_dsn: Its DSN.
        namespace_id: The ID of the client's namespace.
        directory: The private folder.
        local: The inspector of this process's own server, if it is a proxy.
        force: Overwrite later edits after saving them. Only a terminal sets it.

    Attributes:
        steps: The selected changes, newest first.
        has_begun: Whether anything may have been changed.
    """

    def __init__(
        self,
        client: Client,
        ledger: Ledger,
        ledger_dsn: str,
        namespace_id: str,
        directory: Path,
        *,
        local: Inspector | None = None,
        force: bool = False,
    ) -> None:
        self._client = client
        self._ledger = ledger
        self._namespace_id = namespace_id
        self._directory = directory
        self._local = local
        self._force = force
        self.steps: list[PlannedUndo] = []
        self.has_begun = self._is_stopping = False
        self._ledger_dsn = ledger_dsn
        self._request = UndoRequest(())
        self._selection = Selection()
        self._stack = AsyncExitStack()
        self._held = AsyncExitStack()
        self._locks: dict[str, WriteLock] = {}
        self._report: ProgressHandler

    @asynccontextmanager
    async def prepare(
        self, request: UndoRequest, deadline: float, report: ProgressHandler
    ) -> AsyncGenerator[None]:
        """Plan the undo. Writes to its servers wait until the block ends.

        Raises:
            UndoRejected: The request is invalid, or an earlier write had not ended by `deadline`.
            UndoStopped: The plan or the block failed.
        """
        self._report = report
        self._request = request
        try:
            async with self._held, self._stack:
                await self._lock_and_plan(deadline)
                yield
        except _FAILURES as error:
            state = "The undo stopped early" if self.has_begun else "Nothing was undone"
            saved = "".join(
                f" A later edit is saved in {s.result.saved}." for s in self.steps if s.result.saved
            )
            reason = get_cause_message(error).rstrip(".")
            raise UndoStopped(f"{state}: {reason}. Repeat the request to continue.{saved}") from None

    async def confirm(self, ask: Callable[[], Awaitable[None]], lock_seconds: float) -> None:
        """Let writes run while `ask` waits for the user. Raise `UndoRejected` if the plan is then another one."""
        shown = [(step.id, step.result.status) for step in self.steps]
        await self._held.aclose()
        await ask()
        await self._lock_and_plan(asyncio.get_running_loop().time() + lock_seconds)
        if [(step.id, step.result.status) for step in self.steps] != shown:
            raise UndoRejected(
                "the plan has changed since it was shown. Repeat the command to see the new one"
            )

    async def execute(self, *, who: str, why: str) -> None:
        """Attempt the changes that the plan did not rule out. Each is checked again just before its undo."""
        self.has_begun = True
        attempted = [step for step in self.steps if step.result.status in ATTEMPTED_STATUSES]
        kept = list[PlannedUndo]()
        for number, step in enumerate(attempted, 1):
            if self._is_stopping:
                step.set_status(UndoStatus.SKIPPED, "the undo was interrupted; repeat it to continue")
                continue
            if not step.skip_if_dependent(kept):
                await self._undo(step, who, why)
                if step.result.status == UndoStatus.CONFLICT:
                    await self._handle_conflict(step, who, why)
            if step.is_kept:
                kept.append(step)
            await self._report(number, len(attempted), f"{step.result.status}: {step.result.call}")

    def stop(self) -> None:
        """Attempt no further change."""
        self._is_stopping = True

    @property
    def is_complete(self) -> bool:
        """Whether no selected change is kept. It is false if only other clients had anything to undo."""
        selection = self._selection
        return not (selection.elsewhere or any(step.is_kept for step in self.steps)) and (
            selection.has_own_changes or not selection.others
        )

    def summarize(self) -> JsonObject:
        """Return the plan, or after `execute` the outcome. `stopped_at` is the newest change that is kept."""
        others = [change.id for change in self._selection.others] if self._request.since is not None else []
        notes = {
            "A waiting change still runs if it is approved. The user can run `rescind reject` for it.": (
                self._selection.waiting
            ),
            "Changes of other clients are kept. To undo them, give their IDs.": others,
            "Servers that use another backend keep their changes. Repeat the undo with their own undo tool.": (
                self._selection.elsewhere
            ),
            "After a conflict, the user can run `rescind undo` with --export or --force in a terminal.": (
                self._local and any(step.result.status == UndoStatus.CONFLICT for step in self.steps)
            ),
        }
        optional = {
            "kept_from_other_sessions": others[:MAX_CHANGES],
            "kept_on_other_backends": sorted(self._selection.elsewhere),
            "clients": list(self._request.clients),
            "waiting_for_approval": self._selection.waiting,
            "note": " ".join(note for note, applies in notes.items() if applies),
        }
        return {
            "dry_run": not self.has_begun,
            "changes": [step.describe(with_diff=not self.has_begun) for step in self.steps],
            "stopped_at": next((step.id for step in self.steps if step.is_kept), None),
        } | {name: value for name, value in optional.items() if value}

    async def _lock_and_plan(self, deadline: float) -> None:
        await self._acquire_locks(self._request.folders, deadline)
        self._selection = await select_changes(
            self._ledger, self._ledger_dsn, self._namespace_id, self._request
        )
        await self._plan()

    async def _acquire_locks(self, folders: Sequence[UpstreamFolder], deadline: float) -> None:
        for folder in folders:
            if (start := folder.read_start_command()) is None:
                raise UndoRejected(f"the records of the server {folder.upstream_id} were deleted")
            self._locks[folder.upstream_id] = folder.open_lock(start.lock)
        # In one order, so that two undos cannot wait for each other.
        for _, lock in sorted({lock.path: lock for lock in self._locks.values()}.items()):
            try:
                async with asyncio.timeout_at(deadline):
                    await self._held.enter_async_context(lock.hold())
            except TimeoutError:
                raise UndoRejected(describe_lock_holder(lock)) from None

    async def _plan(self) -> None:
        selected = self._selection.changes
        if selected:
            await self._report(0, len(selected), f"checking {len(selected)} changes")
        planned = dict[str, PlannedUndo]()
        for upstream in self._locks:
            changes = [change for owner, change in selected if owner == upstream]
            try:
                if changes:
                    await self._ensure_worker(upstream)
            except RescindError as error:
                for change in changes:
                    call = change.report.steps[-1].summary
                    result = Inspection(call=call, status=UndoStatus.REJECTED, detail=str(error))
                    planned[change.id] = await self._build_step(upstream, change, result, None)
                continue
            for start in range(0, len(changes), _BATCH_SIZE):
                batch = changes[start : start + _BATCH_SIZE]
                results = await self._inspect(upstream, InspectInput(changes=[change.id for change in batch]))
                for change, result in zip(batch, results, strict=True):
                    planned[change.id] = await self._build_step(upstream, change, result, (upstream, start))
        self.steps = [planned[change.id] for _, change in selected]
        others = dict[str, list[Resource]]()
        for change in self._selection.others if selected else ():
            if effect := await fetch_effect(self._ledger, self._namespace_id, change):
                others[change.id] = read_resources(effect)
        complete_plan(self.steps, others, force=self._force)

    async def _build_step(
        self, upstream: str, change: Change, result: Inspection, batch: object
    ) -> PlannedUndo:
        effect = await fetch_effect(self._ledger, self._namespace_id, change)
        return PlannedUndo(
            id=change.id,
            upstream=upstream,
            saga=f"{self._namespace_id}/{change.report.saga}",
            resources=read_resources(effect) if effect else [],
            newer_saga=await self._ledger.conflict_of(effect.key) if effect else None,
            result=result,
            batch=batch,
        )

    async def _undo(self, step: PlannedUndo, who: str, why: str) -> None:
        prefix = format_workflow_prefix(step.upstream)
        workflow_id = f"mcp-undo/{uuid.uuid4()}"
        params = UndoChangesInput(prefix=prefix, changes=(step.id,), who=who, why=why)
        with track_undo(self._locks[step.upstream], step.upstream, workflow_id):
            undo = self._client.execute_workflow(
                UndoWorkflow.run,
                params,
                id=workflow_id,
                task_queue=format_task_queue(step.upstream),
                execution_timeout=UNDO_TIMEOUT,
                request_eager_start=True,
            )
            (done,) = (await self._wait_with_worker(step.upstream, undo)).changes
        step.set_status(done.status, done.detail and str(redact_secrets(done.detail)))
        step.result.residue = done.residue
        step.result.unverified = [str(redact_secrets(text)) for text in done.unverified]

    async def _handle_conflict(self, step: PlannedUndo, who: str, why: str) -> None:
        """Find out what has changed in the resource, and overwrite it if the undo is forced."""
        (found,) = await self._inspect(step.upstream, InspectInput(changes=[step.id], overwrite=self._force))
        step.result.saved = found.saved
        if found.status == UndoStatus.CONFLICT:
            step.result.detail = found.detail
        elif self._force and found.status == UndoStatus.READY:
            saved = f"; the later edit is saved in {found.saved}" if found.saved else ""
            await self._undo(step, who, f"{why} (forced{saved})")

    async def _inspect(self, upstream: str, params: InspectInput) -> list[Inspection]:
        if self._local and self._local.upstream_id == upstream:
            return await self._local.inspect(params)
        inspection = self._client.execute_workflow(
            InspectWorkflow.run,
            params,
            id=f"mcp-inspect/{uuid.uuid4()}",
            task_queue=format_task_queue(upstream),
            # A forced undo that a killed terminal left behind must not run at a later start.
            execution_timeout=UNDO_TIMEOUT / 10 if params.overwrite else UNDO_TIMEOUT,
        )
        return await self._wait_with_worker(upstream, inspection)

    async def _wait_with_worker[T](self, upstream: str, work: Coroutine[Any, Any, T]) -> T:
        """Await a workflow. The client whose proxy was to run it may close at any time."""
        task = asyncio.create_task(work)
        try:
            while not (await asyncio.wait([task], timeout=_WORKER_CHECK_SECONDS))[0]:
                await self._ensure_worker(upstream)
            return task.result()
        finally:
            task.cancel()

    async def _ensure_worker(self, upstream: str) -> None:
        """Start a proxy of the server unless one is running. Raise `RescindError` if that fails."""
        if self._has_worker(upstream):
            return
        # The server gets the roots under which this change was made.
        newest = next(change.id for owner, change in self._selection.changes if owner == upstream)
        worker = run_recorded_worker(self._directory, format_workflow_prefix(upstream) + newest, lock=False)
        await self._stack.enter_async_context(worker)
        if not self._has_worker(upstream):
            raise RescindError("No proxy of this release serves its server. Restart the client, and retry.")

    def _has_worker(self, upstream: str) -> bool:
        if self._local and self._local.upstream_id == upstream:
            return True
        running = Roster(self._locks[upstream].path.with_name("sessions")).list_names()
        return not UpstreamFolder(self._directory, upstream).list_sessions().keys().isdisjoint(running)
