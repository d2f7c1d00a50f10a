"""Resumes the sagas that wait on one tool, for `resume --tool` and the console. Each gets an ordinary `resume`."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import datetime

from temporalio.service import RPCError

from rescind._core.ledger._forward_sagas import ForwardSagas, StepProgress
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.temporal_reads._workflow_status import OwnerWorkflowStatus, describe_owner_workflow
from rescind._operator._bulk_run import DEFAULT_CONCURRENCY, BulkResult, BulkRun
from rescind._operator._connection import Server
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._pollers import find_unpolled_task_types
from rescind._operator._resume import (
    ChangedCall,
    RequestChanged,
    ResumePreview,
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
    unpolled = dict[str, list[str]]()

    async def judge(step: StepProgress) -> tuple[str | None, ChangedCall | None]:
        async with slots:
            owner = await describe_owner_workflow(server.client, strip_namespace(step.saga))
            if reason := step.concern or _explain_stop(owner, is_awaited=step.saga in awaited):
                return reason, None
            queue = owner.task_queue or ""
            if queue not in unpolled:
                unpolled[queue] = await find_unpolled_task_types(server.client, queue, server.ledger)
            if "workflow" in unpolled[queue]:  # only a worker could say more, and the run stops without one
                concerns = await list_run_concerns(server, ledger, step.saga, owner.run, owner.pinned_version)
                return "; ".join(concerns) or None, None
            preview = await preview_resume(server, ledger, step.saga, step.step)
            return _explain_skip(preview), preview.changes.get(step.step)

    try:
        verdicts = await asyncio.gather(*map(judge, steps))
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
        ResumeTarget(step.saga, references.get(step.saga), step.step, step.since, step.error, *verdict)
        for step, verdict in zip(steps, verdicts, strict=True)
    ]


def _explain_stop(owner: OwnerWorkflowStatus, *, is_awaited: bool) -> str | None:
    """Return why the end of a saga's workflow suggests that somebody does not want it to go on."""
    if owner.run and owner.run.raw_description.workflow_extended_info.cancel_requested:
        return "its workflow was cancelled"
    if owner.state == "running" and not is_awaited:
        return "its workflow has gone on without it"
    if owner.run is None or owner.status_text == "terminated":
        return f"its workflow is {owner.status_text}"
    return None


def _explain_skip(preview: ResumePreview) -> str | None:
    """Return why only a person may resume this saga, or None. The list of targets and the run both decide by this."""
    if preview.refusal:
        return f"it was refused: {preview.refusal.removesuffix('.')}"
    if preview.concerns:
        return f"its own preview needs your review: {' '.join(preview.concerns).removesuffix('.')}"
    return None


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
        if reason := _explain_skip(preview):
            return BulkResult(target, "unresolved", f"Skipped, because {reason}.")
        if preview.actions and preview.changes.get(target.step) != target.changed_call:
            skipped = (
                "Skipped, because its request is not the one in the preview. Resume this saga by its name."
            )
            return BulkResult(target, "unresolved", " ".join([skipped, *preview.changed_calls]))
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
