"""Resumes the sagas that wait on one tool, for `resume --tool` and the console. Each gets an ordinary `resume`."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import datetime

from temporalio.service import RPCError

from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.temporal_reads._workflow_status import describe_owner_workflow
from rescind._operator._bulk_run import DEFAULT_CONCURRENCY, BulkResult, BulkRun
from rescind._operator._connection import Server
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._pollers import find_unpolled_task_types
from rescind._operator._resume import (
    ChangedCall,
    RequestChanged,
    list_changed_calls,
    list_recomputed_calls,
    list_run_concerns,
    preview_resume,
    resume_and_watch,
)
from rescind.identity import Proof, Statement
from rescind.ledger import Ledger

_PAGE_SIZE = 500
"""One statement about all sagas of a large outage would exceed the ledger's time limit."""


@dataclass(frozen=True, slots=True)
class ResumeTarget:
    """A step that keeps the saga with this ledger ID from going forward.

    `skipped_for` says why it is left alone, and `changed_call` has its new arguments if a deploy has changed them.
    """

    saga: str
    reference: str | None
    step: str
    since: datetime
    error: str | None
    skipped_for: str | None
    changed_call: ChangedCall | None = None


async def list_resume_targets(
    server: Server, ledger: Ledger, namespace_id: str, tool: str
) -> list[ResumeTarget]:
    """Return a tool's steps that wait after a failure, oldest saga first."""
    steps = await ForwardSagas(ledger).list_waiting_steps(namespace_id, tool)
    ids = [*dict.fromkeys(step.saga for step in steps)]
    slots = asyncio.Semaphore(DEFAULT_CONCURRENCY)
    awaited = {step.saga for step in steps if step.is_awaited}
    changed = dict[str, dict[str, ChangedCall]]()
    unpolled = dict[str, list[str]]()

    async def find_stop(saga: str) -> str | None:
        async with slots:
            owner = await describe_owner_workflow(server.client, strip_namespace(saga))
            concerns = await list_run_concerns(server, ledger, saga, owner.run, owner.pinned_version)
            if owner.run and (queue := owner.task_queue) and not concerns:
                if queue not in unpolled:
                    unpolled[queue] = await find_unpolled_task_types(server.client, queue, server.ledger)
                if "workflow" not in unpolled[queue]:  # otherwise each query would wait for its timeout
                    list_calls = list_changed_calls if owner.state == "running" else list_recomputed_calls
                    changed[saga] = await list_calls(server, ledger, saga)
        if owner.run and owner.run.raw_description.workflow_extended_info.cancel_requested:
            return "its workflow was cancelled"
        if owner.state == "running" and saga not in awaited:
            return "its workflow has gone on without it"
        if owner.run is None or owner.status_text == "terminated":
            return f"its workflow is {owner.status_text}"
        return "; ".join(concerns) or None

    try:
        stops = dict(zip(ids, await asyncio.gather(*map(find_stop, ids)), strict=True))
    except RPCError as error:
        raise Stopped(
            f"The request to Temporal at {server.where} failed: {error.message}. Nothing was sent.",
            ExitCode.UNREACHABLE,
        ) from None
    references: dict[str, str | None] = {}
    for start in range(0, len(ids), _PAGE_SIZE):
        references |= {
            saga.id: saga.reference
            for saga in await SagaSearch(ledger).describe(ids[start : start + _PAGE_SIZE])
        }
    return [
        ResumeTarget(
            step.saga,
            references.get(step.saga),
            step.step,
            step.since,
            step.error,
            step.concern or stops[step.saga],
            changed.get(step.saga, {}).get(step.step),
        )
        for step in steps
    ]


class BulkResume(BulkRun[ResumeTarget]):
    """A saga keeps its turn until its call has ended, so the concurrency also bounds the load on the provider.

    A changed request that its target did not show is skipped.
    """

    def __init__(
        self,
        server: Server,
        ledger: Ledger,
        *,
        who: str,
        note: str | None,
        sign: Callable[[Statement], Awaitable[Proof | None]] | None = None,
    ) -> None:
        super().__init__()
        self._server = server
        self._ledger = ledger
        self._who = who
        self._note = note
        self._sign = sign

    async def _send(self, target: ResumeTarget, *, is_repeat: bool = False) -> BulkResult[ResumeTarget]:
        if target.skipped_for:
            return BulkResult(target, "unresolved", f"Skipped, because {target.skipped_for}.")
        preview = await preview_resume(self._server, self._ledger, target.saga, target.step)
        is_unseen = preview.actions and preview.changes.get(target.step) != target.changed_call
        if preview.refusal or preview.concerns or is_unseen:
            cause = ", because its request is not the one in the preview" if is_unseen else ""
            reasons = [
                f"Skipped{cause}. Resume this saga by its name.",
                *preview.changed_calls,
                *preview.concerns,
            ]
            return BulkResult(target, "unresolved", preview.refusal or " ".join(reasons))
        if not preview.actions:
            return BulkResult(target, "cleared", "already resumed")
        [action] = preview.actions
        try:
            proof = await self._sign(action.build_statement(self._note)) if self._sign else None
            goes_on, message = await resume_and_watch(
                self._server, self._ledger, [(action, proof)], who=self._who, note=self._note
            )
        except Stopped as stopped:
            if stopped.code is ExitCode.UNREACHABLE:
                raise
            if isinstance(stopped, RequestChanged) and not is_repeat:
                return await self._send(target, is_repeat=True)
            goes_on = False
            message = str(stopped)
        if preview.changed_calls:
            message = f"{' '.join(preview.changed_calls).rstrip('.')}. Result: {message}"
        return BulkResult(target, "cleared" if goes_on else "unresolved", message)
