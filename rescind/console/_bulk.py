"""Previews and runs a retry or a resume for a tool, a row of the start page or a selection from that row."""

import asyncio
import hashlib
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from pydantic import AwareDatetime, BaseModel, Field
from starlette.exceptions import HTTPException
from starlette.responses import Response, StreamingResponse

from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._operator_input import OperatorName, OperatorNote
from rescind._operator._bulk_resume import BulkResume, ResumeTarget, list_resume_targets
from rescind._operator._bulk_retry import (
    BulkRetry,
    RetryTarget,
    count_errors,
    describe_retry,
    format_retry_title,
    list_retry_targets,
)
from rescind._operator._bulk_run import BulkResult, BulkRun, BulkTarget
from rescind._operator._cases import CaseKind, compute_case_id, format_count, list_cases
from rescind._operator._connection import Server, fetch_namespace_id
from rescind._operator._tool_names import resolve_ledger_tool
from rescind.console._drafts import Draft
from rescind.console._guards import read_form
from rescind.console._rendering import TEMPLATES, build_url
from rescind.console._visit import Visit
from rescind.ledger import Ledger

_LOG = logging.getLogger(__name__)

_KEEP_ALIVE_SECONDS = 10.0
_RESULTS_MARKER = b"<!-- results -->"
_MAX_ERRORS = 5


class _Scope(BaseModel):
    """A tool's steps. `namespace` and `kind` narrow them to a row, and a selection repeats the parameter `case`.

    `includes_refused` is like the option `--include-refused` of `retry`.
    """

    tool: str = Field(min_length=1)
    namespace: str | None = None
    kind: CaseKind | None = None
    is_selection: bool = False
    includes_refused: bool = False


class _BulkForm(_Scope):
    """`until` is when the last step of the preview became unresolved. Later steps are left alone.

    `changes` is the digest of the changed requests that the preview has shown, if any.
    """

    until: AwareDatetime
    changes: str | None = None
    who: OperatorName
    note: OperatorNote | None = None


@dataclass(frozen=True)
class _BulkPages[TargetT: BulkTarget]:
    """The preview and the progress page of one bulk action."""

    verb: Literal["retry", "resume"]
    list_targets: Callable[[Server, Ledger, str, _Scope], Awaitable[list[TargetT]]]
    create_run: Callable[..., BulkRun[TargetT]]
    get_since: Callable[[TargetT], datetime]
    is_skipped: Callable[[TargetT], bool]
    format_title: Callable[[str, Sequence[TargetT]], str]
    describe: Callable[[Sequence[TargetT]], str]

    async def show_preview(self, visit: Visit) -> Response:
        """List the steps that would be sent, with their errors, and those that would be skipped."""
        scope = visit.parse(_Scope)
        if scope.is_selection and "case" not in visit.request.query_params:
            row = build_url("/cases", namespace=scope.namespace, tool=scope.tool, kind=scope.kind)
            return visit.redirect(row, "Select at least one case.")
        found = await self._find_targets(visit, scope)
        targets = [target for target in found if not self.is_skipped(target)]
        until = max(map(self.get_since, targets), default=None)
        skipped = list(filter(self.is_skipped, found))
        return visit.render(
            "bulk.html",
            verb=self.verb,
            title=self.format_title(scope.tool, targets),
            description=self.describe(targets),
            targets=targets,
            skipped=skipped,
            refused=sum(isinstance(target, RetryTarget) and target.is_refused for target in skipped),
            with_refused=self._build_url(visit, scope.model_copy(update={"includes_refused": True})),
            errors=count_errors(targets)[:_MAX_ERRORS],
            action=self._build_url(
                visit, scope, until=until and until.isoformat(), changes=_hash_changes(targets)
            ),
            can_send=self._can_send(visit),
            commands=self._list_commands(scope, targets),
        )

    async def run(self, visit: Visit) -> Response:
        """Send the previewed steps. The page grows as results arrive, so progress needs no script and no state."""
        fields = await read_form(visit.request, visit.session)
        if not self._can_send(visit):
            raise HTTPException(
                403,
                "The console cannot prove these decisions to the workers. Nothing was sent. Use the command line.",
            )
        values = {name: value.strip() for name, value in fields.items() if value.strip()}
        try:
            form = visit.parse(
                _BulkForm, values | ({"who": visit.session.name} if visit.session.name else {})
            )
        except HTTPException as error:
            draft = Draft(fields, error.detail)
            query = visit.request.url.query
            if preview := await visit.show_draft(self.show_preview, query, draft, error.status_code):
                return preview
            raise
        targets = [
            target
            for target in await self._find_targets(visit, form)
            if self.get_since(target) <= form.until and not self.is_skipped(target)
        ]
        remaining = self._build_url(visit, form)
        if not targets:
            return visit.redirect(
                remaining, "These steps were already resolved, or have changed. Nothing was sent."
            )
        if _hash_changes(targets) not in (None, form.changes):
            return visit.redirect(remaining, "A request has changed since the preview. Nothing was sent.")
        server = await visit.backend.connect()
        ledger = await visit.backend.open_ledger()
        bulk = self.create_run(server, ledger, who=form.who, note=form.note)
        page = bytes(
            visit.render(
                "bulk_progress.html", title=self.format_title(form.tool, targets), total=len(targets)
            ).body
        )
        # A step that fails again has a new number, so the selection would no longer match it.
        if self.verb == "resume":
            remaining = build_url("/resume", tool=form.tool)
        return StreamingResponse(
            _stream_page(page, bulk, targets, remaining),
            media_type="text/html",
            headers={"X-Accel-Buffering": "no"},  # for nginx
        )

    def _can_send(self, visit: Visit) -> bool:
        """Under an operator policy each resume needs its own proof, and a login gives only one."""
        return not (visit.config.is_read_only or (visit.config.has_login and self.verb == "resume"))

    def _build_url(self, visit: Visit, scope: _Scope, **more: object) -> str:
        fields = scope.model_dump(include=set(_Scope.model_fields), exclude_defaults=True)
        return build_url(f"/{self.verb}", **fields, case=visit.request.query_params.getlist("case"), **more)

    def _list_commands(self, scope: _Scope, targets: Sequence[TargetT]) -> list[tuple[list[str], list[str]]]:
        if not scope.is_selection:
            flags = ["--include-refused"] if scope.includes_refused else []
            return [([self.verb], ["--tool", format_tool_name(scope.tool), *flags])]
        return [
            ([self.verb, strip_namespace(target.saga), *([target.step] if self.verb == "retry" else [])], [])
            for target in targets
        ]

    async def _find_targets(self, visit: Visit, scope: _Scope) -> list[TargetT]:
        """Return the steps in `scope`, and replace its tool's name with the stored one."""
        ledger = await visit.backend.open_ledger()
        scope.tool = await resolve_ledger_tool(ledger, scope.tool)
        server = await visit.backend.connect()
        namespace_id = await fetch_namespace_id(server.client)
        if scope.namespace and scope.namespace != namespace_id:
            await visit.backend.namespaces.learn(visit.backend.connect, [scope.namespace])
            name = visit.backend.namespaces.get_name(scope.namespace)
            raise HTTPException(
                400, f"These sagas belong to the namespace {name}. Nothing was sent. Use its console."
            )
        targets = await self.list_targets(server, ledger, namespace_id, scope)
        if scope.kind:
            row = {(case.saga, case.step) for case in await list_cases(ledger) if case.kind == scope.kind}
            targets = [target for target in targets if (target.saga, target.step) in row]
        if (selected := visit.request.query_params.getlist("case")) or scope.is_selection:
            targets = [target for target in targets if compute_case_id(target.saga, target.step) in selected]
        return targets


RETRY: _BulkPages[RetryTarget] = _BulkPages(
    "retry",
    lambda _, ledger, namespace_id, scope: list_retry_targets(
        ledger, namespace_id, scope.tool, includes_refused=scope.includes_refused
    ),
    BulkRetry,
    get_since=lambda target: target.effect.since,
    is_skipped=lambda target: target.skipped_for is not None,
    format_title=format_retry_title,
    describe=describe_retry,
)
RESUME: _BulkPages[ResumeTarget] = _BulkPages(
    "resume",
    lambda server, ledger, namespace_id, scope: list_resume_targets(server, ledger, namespace_id, scope.tool),
    BulkResume,
    get_since=lambda target: target.since,
    is_skipped=lambda target: target.skipped_for is not None,
    format_title=lambda tool, _: f"Resume {format_tool_name(tool)}",
    describe=lambda targets: f"This calls {format_count(len(targets), 'step')} again, a few at a time.",
)


def _hash_changes(targets: Sequence[object]) -> str | None:
    """Return a digest of the requests that a deploy has changed, or None if there is none."""
    changes = sorted(
        ascii((target.saga, target.step, target.changed_call.identity))
        for target in targets
        if isinstance(target, ResumeTarget) and target.changed_call
    )
    return hashlib.sha256("".join(changes).encode()).hexdigest()[:32] if changes else None


async def _stream_page[TargetT: BulkTarget](
    page: bytes, bulk: BulkRun[TargetT], targets: Sequence[TargetT], remaining: str
) -> AsyncGenerator[bytes | str]:
    start, _, end = page.partition(_RESULTS_MARKER)
    template = TEMPLATES.get_template("bulk_result.html")
    chunks = asyncio.Queue[str | None]()

    async def send() -> None:
        done = cleared = 0

        def render(result: BulkResult[TargetT] | None) -> str:
            return template.render(
                result=result, done=done, cleared=cleared, total=len(targets), remaining=remaining
            )

        try:
            async with aclosing(bulk.run(targets)) as results:
                async for result in results:
                    done += 1
                    if result.outcome == "cleared":
                        cleared += 1
                    chunks.put_nowait(render(result))
        except Exception:  # noqa: BLE001  (the page has begun, so it cannot become an error page)
            _LOG.exception("The bulk action of %s failed", remaining)
        chunks.put_nowait(render(None))
        chunks.put_nowait(None)

    task = asyncio.create_task(send())
    try:
        yield start
        while (chunk := await _get_or_keep_alive(chunks)) is not None:
            yield chunk
        yield end
    finally:
        task.cancel()


async def _get_or_keep_alive(chunks: asyncio.Queue[str | None]) -> str | None:
    """Return the next chunk, or white space before a proxy would close the idle connection."""
    try:
        return await asyncio.wait_for(chunks.get(), _KEEP_ALIVE_SECONDS)
    except TimeoutError:
        return "\n"
