"""Previews and runs a retry or a resume for a tool, a row of the start page or a selection from that row."""

import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import batched
from typing import Literal

from pydantic import BaseModel, Field
from starlette.exceptions import HTTPException
from starlette.responses import Response, StreamingResponse

from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import LabeledSaga, SagaSearch
from rescind._core.protocol._operator_input import OperatorName, OperatorNote
from rescind._core.temporal_reads._namespace import fetch_namespace_id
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
from rescind._operator._cases import CaseKind, compute_case_id, format_count, group_cases, list_cases
from rescind._operator._connection import Server
from rescind._operator._tool_names import resolve_ledger_tool
from rescind.console._bulk_progress import BulkProgress
from rescind.console._drafts import Draft
from rescind.console._guards import check_csrf_token, read_form
from rescind.console._previewed_steps import (
    MAX_BULK_FORM_BYTES,
    MAX_PREVIEWED_STEPS,
    PreviewedStep,
    pack_steps,
    unpack_steps,
)
from rescind.console._rendering import build_url
from rescind.console._visit import Visit
from rescind.ledger import Ledger

_MAX_ERRORS = 5
_SAGAS_PER_READ = 500
_MAX_SELECTED = 200  # proxies limit a URL to 8 kB
_CHANGED = "Skipped, because it has changed since the preview."
_NO_LONGER_OPEN = "Not sent, because it no longer needs an operator."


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
    """`steps` has the packed list of the preview."""

    steps: str
    who: OperatorName
    note: OperatorNote | None = None


@dataclass(frozen=True, slots=True)
class _ChangedStep:
    """A step that was previewed or selected, and has since become something else than a target."""

    saga: str
    reference: str | None
    step: str
    skipped_for: str | None = None
    error: None = None


@dataclass(frozen=True)
class _BulkPages[TargetT: BulkTarget]:
    """The preview and the progress page of one bulk action."""

    verb: Literal["retry", "resume"]
    list_targets: Callable[[Server, Ledger, str, _Scope], Awaitable[list[TargetT]]]
    create_run: Callable[..., BulkRun[TargetT]]
    get_condition: Callable[[TargetT], str]
    is_skipped: Callable[[TargetT], bool]
    format_title: Callable[[str, Sequence[TargetT]], str]
    describe: Callable[[Sequence[TargetT]], str]

    async def show_preview(self, visit: Visit) -> Response:
        """List the steps that would be sent, with their errors, and those that would be skipped."""
        scope = visit.parse(_Scope)
        if scope.is_selection and "case" not in visit.request.query_params:
            row = build_url("/cases", namespace=scope.namespace, tool=scope.tool, kind=scope.kind)
            return visit.redirect(row, "Select at least one case.")
        found = await self._narrow(visit, scope, await self._find_targets(visit, scope))
        due = [target for target in found if not self.is_skipped(target)]
        targets = due[:MAX_PREVIEWED_STEPS]
        skipped = [*filter(self.is_skipped, found), *await self._list_other_cases(visit, found)]
        return visit.render(
            "bulk.html",
            verb=self.verb,
            title=self.format_title(scope.tool, targets),
            description=self.describe(targets),
            targets=targets,
            postponed=len(due) - len(targets),
            skipped=skipped,
            refused=sum(isinstance(target, RetryTarget) and target.is_refused for target in skipped),
            with_refused=self._build_url(visit, scope.model_copy(update={"includes_refused": True})),
            errors=count_errors(targets)[:_MAX_ERRORS],
            action=self._build_url(visit, scope),
            steps=pack_steps([self._identify(target) for target in targets]),
            can_send=self._can_send(visit),
            commands=self._list_commands(scope, targets),
        )

    async def run(self, visit: Visit) -> Response:
        """Send the previewed steps. A form that is refused comes back in a new preview."""
        fields = await read_form(visit.request, MAX_BULK_FORM_BYTES)
        try:
            check_csrf_token(fields, visit.session)
            start = partial(self._start, visit, fields)
            return await visit.backend.submissions.answer_once(visit.request, fields, start)
        except HTTPException as error:
            draft = Draft(fields, error.detail)
            query = visit.request.url.query
            if preview := await visit.show_draft(self.show_preview, query, draft, error.status_code):
                return preview
            raise

    async def _start(self, visit: Visit, fields: Mapping[str, str]) -> Response:
        if not self._can_send(visit):
            raise HTTPException(
                403,
                "The console cannot prove these decisions to the workers. Nothing was sent. Use the command line.",
            )
        values = {name: value.strip() for name, value in fields.items() if value.strip()}
        form = visit.parse(_BulkForm, values | ({"who": visit.session.name} if visit.session.name else {}))
        previewed = unpack_steps(form.steps)
        current = {self._identify(target): target for target in await self._find_targets(visit, form)}
        # The current order is kept, because the steps of one saga depend on it.
        wanted = set(previewed)
        targets = [target for step, target in current.items() if step in wanted]
        ledger = await visit.backend.open_ledger()
        unsent = await self._explain_changes(ledger, [step for step in previewed if step not in current])
        bulk = self.create_run(await visit.backend.connect(), ledger, who=form.who, note=form.note)
        page = visit.render(
            "bulk_progress.html", title=self.format_title(form.tool, targets), total=len(previewed)
        )
        return StreamingResponse(
            BulkProgress(bytes(page.body), bulk, targets, unsent, partial(self._build_review_url, form)),
            media_type="text/html",
            headers={
                "X-Accel-Buffering": "no",  # for nginx
                # No request can fetch this page again, so the Back button needs the browser's own copy.
                "Cache-Control": "private, no-cache",
            },
        )

    def _build_review_url(self, scope: _Scope, remaining: Sequence[BulkTarget]) -> str:
        """Return the preview of these steps in whichever row they are now, or of the whole tool if they are many."""
        selected = [*{self._compute_case_id(target.saga, target.step): None for target in remaining}]
        selection = {"is_selection": True, "case": selected} if len(selected) <= _MAX_SELECTED else {}
        return build_url(
            f"/{self.verb}", tool=scope.tool, includes_refused=scope.includes_refused or None, **selection
        )

    def _compute_case_id(self, saga: str, step: str) -> str:
        """A resume is for the whole saga, because a step that fails again past its pivot has a new number."""
        return compute_case_id(saga, step if self.verb == "retry" else "")

    def _identify(self, target: TargetT) -> PreviewedStep:
        return PreviewedStep(target.saga, target.step, self.get_condition(target))

    async def _explain_changes(
        self, ledger: Ledger, steps: Sequence[PreviewedStep]
    ) -> list[BulkResult[BulkTarget]]:
        """Return a result for each previewed step that has changed since, and is therefore not sent."""
        if not steps:
            return []
        cases = [case for case in await list_cases(ledger) if case.kind != "approval"]
        still_open = {self._compute_case_id(case.saga, case.step) for case in cases}
        sagas: dict[str, LabeledSaga] = {}
        for ids in batched({step.saga for step in steps}, _SAGAS_PER_READ, strict=False):
            sagas |= {saga.id: saga for saga in await SagaSearch(ledger).describe(ids)}
        results: list[BulkResult[BulkTarget]] = []
        for step in steps:
            saga = sagas.get(step.saga)
            target = _ChangedStep(step.saga, saga.reference if saga else None, step.step)
            status = (
                f"Its saga's status is: {saga.status_text}." if saga else "The ledger no longer has its saga."
            )
            if self._compute_case_id(step.saga, step.step) in still_open:
                results.append(BulkResult(target, "unresolved", f"{_CHANGED} {status}"))
            else:
                results.append(BulkResult(target, "cleared", f"{_NO_LONGER_OPEN} {status}"))
        return results

    def _can_send(self, visit: Visit) -> bool:
        """Under an operator policy each resume needs its own proof, and a login gives only one."""
        return not (visit.config.is_read_only or (visit.config.has_login and self.verb == "resume"))

    def _build_url(self, visit: Visit, scope: _Scope) -> str:
        fields = scope.model_dump(include=set(_Scope.model_fields), exclude_defaults=True)
        return build_url(f"/{self.verb}", **fields, case=visit.request.query_params.getlist("case"))

    def _list_commands(self, scope: _Scope, targets: Sequence[TargetT]) -> list[tuple[list[str], list[str]]]:
        if not scope.is_selection:
            flags = ["--include-refused"] if scope.includes_refused else []
            return [([self.verb], ["--tool", format_tool_name(scope.tool), *flags])]
        return [
            ([self.verb, strip_namespace(target.saga), *([target.step] if self.verb == "retry" else [])], [])
            for target in targets
        ]

    async def _find_targets(self, visit: Visit, scope: _Scope) -> list[TargetT]:
        """Return the steps of the scope's tool, and replace its tool's name with the stored one."""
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
        return await self.list_targets(server, ledger, namespace_id, scope)

    async def _narrow(self, visit: Visit, scope: _Scope, targets: list[TargetT]) -> list[TargetT]:
        """Return those of the steps that are selected, or else in the scope's row."""
        if selected := set(visit.request.query_params.getlist("case")):
            return [target for target in targets if self._is_selected(target.saga, target.step, selected)]
        if scope.kind:
            ledger = await visit.backend.open_ledger()
            row = {(case.saga, case.step) for case in await list_cases(ledger) if case.kind == scope.kind}
            return [target for target in targets if (target.saga, target.step) in row]
        return targets

    async def _list_other_cases(self, visit: Visit, targets: Sequence[TargetT]) -> list[_ChangedStep]:
        """Return the selected cases that are still open, but no longer among the targets."""
        if not (selected := set(visit.request.query_params.getlist("case"))):
            return []
        listed = {self._compute_case_id(target.saga, target.step) for target in targets}
        return [
            _ChangedStep(case.saga, None, case.step, f"it is now listed as: {group.label}")
            for group in group_cases(await list_cases(await visit.backend.open_ledger()))
            for case in group.cases
            if self._is_selected(case.saga, case.step, selected)
            and self._compute_case_id(case.saga, case.step) not in listed
        ]

    def _is_selected(self, saga: str, step: str, selected: set[str]) -> bool:
        return compute_case_id(saga, step) in selected or self._compute_case_id(saga, step) in selected


def _hash_failed_call(target: ResumeTarget) -> str:
    """Return what differs if the step has failed again, or a deploy has changed its request."""
    request = target.changed_call and target.changed_call.identity
    return hashlib.sha256(ascii((target.since.timestamp(), request)).encode()).hexdigest()[:16]


RETRY: _BulkPages[RetryTarget] = _BulkPages(
    "retry",
    lambda _, ledger, namespace_id, scope: list_retry_targets(
        ledger, namespace_id, scope.tool, includes_refused=scope.includes_refused
    ),
    BulkRetry,
    get_condition=lambda target: target.effect.state,
    is_skipped=lambda target: target.skipped_for is not None,
    format_title=format_retry_title,
    describe=describe_retry,
)
RESUME: _BulkPages[ResumeTarget] = _BulkPages(
    "resume",
    lambda server, ledger, namespace_id, scope: list_resume_targets(server, ledger, namespace_id, scope.tool),
    BulkResume,
    get_condition=_hash_failed_call,
    is_skipped=lambda target: target.skipped_for is not None,
    format_title=lambda tool, _: f"Resume {format_tool_name(tool)}",
    describe=lambda targets: f"This calls {format_count(len(targets), 'step')} again, a few at a time.",
)
