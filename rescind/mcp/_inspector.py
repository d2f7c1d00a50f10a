"""The part of an undo's plan that needs the server: comparing states, and overwriting one for a forced undo."""

import asyncio
import tempfile
import uuid
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Grade, Risk
from rescind._core.ledger._views import EffectView
from rescind.history import MAX_CHANGES, Change, UndoChangesInput, UndoStatus
from rescind.mcp._connection import Connection
from rescind.mcp._recorder import Recorder
from rescind.mcp._resources import save_state
from rescind.mcp._responses import shorten
from rescind.mcp._scheduler import Scheduler
from rescind.mcp._selection import FINISHED_STATES, fetch_changes_by_id, fetch_effect
from rescind.mcp._sources import ToolSource
from rescind.mcp._upstream import describe_error
from rescind.mcp._workflows import INSPECT_ACTIVITY, InspectInput, Inspection, UndoWorkflow
from rescind.mcp.declarations import UndoPreview, UndoPreviewStatus

UNDO_TIMEOUT = timedelta(minutes=10)
"""An undo that a killed proxy left behind must not surprise the user days later."""

_MAX_DIFF_CHARS = 40_000
"""For all changes of one inspection together."""

_MAX_DETAIL_CHARS = 500
_UNFINISHED_WORK_SECONDS = 120.0
_HEARTBEAT_SECONDS = 5.0
_STATUSES = {
    UndoPreviewStatus.CONFLICT: UndoStatus.CONFLICT.value,
    UndoPreviewStatus.BLOCKED: UndoStatus.REJECTED.value,
    UndoPreviewStatus.DEPENDS: UndoPreviewStatus.DEPENDS.value,
}


class Inspector:
    """Answers for the changes of one server. Its requester holds the request lock."""

    def __init__(self, source: ToolSource, recorder: Recorder, scheduler: Scheduler, directory: Path) -> None:
        self.upstream_id = source.identity.upstream_id
        self._source = source
        self._recorder = recorder
        self._scheduler = scheduler
        self._tools = {tool.name: tool for tool in source.tools}
        self._saved = directory / "saved"

    @activity.defn(name=INSPECT_ACTIVITY)
    async def serve(self, params: InspectInput) -> list[Inspection]:
        """Run `inspect` for another process."""
        work = asyncio.create_task(self.inspect(params))
        try:
            while not (await asyncio.wait([work], timeout=_HEARTBEAT_SECONDS))[0]:
                activity.heartbeat()
            return work.result()
        finally:
            work.cancel()

    async def inspect(self, params: InspectInput) -> list[Inspection]:
        """Return a result for each change, assuming that the newer ones are undone if they can be."""
        connection = await self._recorder.connect()
        try:
            async with asyncio.timeout(_UNFINISHED_WORK_SECONDS):
                await self._scheduler.wait_for_unfinished_work(connection)
        except TimeoutError:
            raise ApplicationError(self._scheduler.describe_wait(), non_retryable=True) from None
        ledger = connection.ledger
        namespace = connection.namespace_id
        changes = await fetch_changes_by_id(ledger, namespace, self.upstream_id, params.changes)
        results = dict[str, Inspection]()
        effects = dict[str, EffectView]()
        for name in params.changes:
            effect = await fetch_effect(ledger, namespace, changes[name]) if name in changes else None
            if effect is None:
                results[name] = Inspection(call="", status=UndoStatus.REJECTED, detail="it was purged")
                continue
            results[name] = self._check_record(changes[name], effect)
            if results[name].status == UndoStatus.READY:
                effects[name] = effect
        previews = await self._source.preview_undo(list(effects.values()))
        if previews is None:
            await self._run_lookups(connection, list(effects), results)
            return list(results.values())
        for (name, effect), preview in zip(effects.items(), previews, strict=True):
            _merge_preview(results[name], preview, max_diff_chars=_MAX_DIFF_CHARS // len(effects))
            if params.overwrite and await ledger.conflict_of(effect.key) is None:
                await self._overwrite(connection, name, effect, preview, results[name])
        return list(results.values())

    def _check_record(self, change: Change, effect: EffectView) -> Inspection:
        request = effect.request
        step = change.report.steps[-1]
        call = self._source.describe_call(effect.tool, request) if isinstance(request, dict) else step.summary
        tool = self._tools.get(effect.tool)
        if change.state in FINISHED_STATES:
            result = Inspection(call=call, status=UndoStatus.ALREADY_UNDONE)
            if (done := step.restoration) and done.grade in (Grade.RESIDUE, Grade.UNVERIFIED):
                notes = result.residue if done.grade is Grade.RESIDUE else result.unverified
                notes.append(self._source.redact(f"{step.summary}: {done.detail or done.grade.value}"))
            return result
        if change.state != "applied":
            detail = f"its state is '{change.state}'; see `rescind show {self._recorder.prefix}{change.id}`"
        elif tool and not tool.is_reversible:
            detail = "it is irreversible"
        elif tool and tool.risk is Risk.CRITICAL:
            detail = f"it is critical, so only operators can undo it, with `rescind undo {change.id}`"
        else:
            return Inspection(call=call, status=UndoStatus.READY)
        return Inspection(call=call, status=UndoStatus.REJECTED, detail=detail)

    async def _run_lookups(
        self, connection: Connection, ids: Sequence[str], results: dict[str, Inspection]
    ) -> None:
        """Check changes whose tools have no preview."""
        for start in range(0, len(ids), MAX_CHANGES):
            params = UndoChangesInput(
                prefix=self._recorder.prefix,
                changes=tuple(ids[start : start + MAX_CHANGES]),
                dry_run=True,
                who="MCP proxy",
                why="dry run",
            )
            checked = await connection.client.execute_workflow(
                UndoWorkflow.run,
                params,
                id=f"mcp-undo/{uuid.uuid4()}",
                task_queue=self._recorder.task_queue,
                execution_timeout=UNDO_TIMEOUT,
                request_eager_start=True,
            )
            for change in checked.changes:
                result = results[change.id]
                result.status = change.status
                result.detail = change.detail and self._source.redact(change.detail)
                result.unverified = [self._source.redact(text) for text in change.unverified]

    async def _overwrite(
        self,
        connection: Connection,
        change: str,
        effect: EffectView,
        preview: UndoPreview,
        result: Inspection,
    ) -> None:
        if preview.forced is None:
            return
        try:
            async with self._scheduler.admit_attempt(connection, change, effect.tool, is_read_only=True):
                if any(value is not None for value in preview.forced.replaced.values()):
                    self._saved.mkdir(mode=0o700, exist_ok=True)
                    folder = tempfile.mkdtemp(dir=self._saved, prefix=f"{change}-")
                    await asyncio.to_thread(save_state, Path(folder), preview.forced.replaced)
                    result.saved = folder
                await preview.forced.run()
        except Exception as error:  # noqa: BLE001  (the result must name the saved state after any failure)
            result.detail = f"the forced undo failed: {describe_error(error)}"
        else:
            result.status = UndoStatus.READY
            result.detail = None


def _merge_preview(result: Inspection, preview: UndoPreview, *, max_diff_chars: int) -> None:
    result.status = _STATUSES.get(preview.status, UndoStatus.READY.value)
    result.detail = preview.reason and shorten(preview.reason, _MAX_DETAIL_CHARS)
    result.diff = preview.diff and shorten(preview.diff, max_diff_chars)
    result.can_force = preview.forced is not None
    # The scope only matters for a conflict, and can be long.
    result.scope = list(preview.scope[:MAX_CHANGES]) if preview.status is UndoPreviewStatus.CONFLICT else []
    if preview.status is UndoPreviewStatus.READY and preview.reason:
        result.unverified = [preview.reason]
