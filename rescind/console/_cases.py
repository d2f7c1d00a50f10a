"""The start page, which sums up the open cases, and the table of one of its rows. Both work without Temporal."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field

from pydantic import BaseModel, Field
from starlette.responses import Response

from rescind._core.ledger._recovery import StalledSaga
from rescind._core.ledger._results import OpenGate
from rescind._core.ledger._search import LabeledSaga, SagaSearch
from rescind._core.protocol._formatting import format_step_summary
from rescind._operator._cases import CaseGroup, CaseKind, OpenCase, format_totals, group_cases, list_cases
from rescind._operator._submit import get_approval_details
from rescind.console._forms import UnresolvedCase, describe_unresolved_steps
from rescind.console._pages import list_saga_approvals
from rescind.console._visit import REFRESH_SECONDS, Visit
from rescind.ledger import Ledger, LedgerKeyUnavailable

_CASES_PER_PAGE = 50
_MAX_STEPS_READ = 100
# An outage gets only its row, so that the few unrelated cases stay in sight as cards.
_MAX_SAGAS_OF_SMALL_GROUP = 3
_MAX_CARDS = 6


class _GroupQuery(BaseModel):
    namespace: str
    tool: str = ""
    kind: CaseKind
    page: int = Field(default=1, ge=1)


@dataclass(slots=True)
class _SagaDetails:
    """What is open in a saga. `missing_key` says why some of it cannot be decrypted."""

    labeled: LabeledSaga | None = None
    steps: list[UnresolvedCase] = field(default_factory=list[UnresolvedCase])
    approvals: list[OpenGate] = field(default_factory=list[OpenGate])
    stall: StalledSaga | None = None
    missing_key: str | None = None

    def explain(self, case: OpenCase) -> str:
        """Return the one line that tells a case from the others of its group."""
        texts = {"": self.stall.problem if self.stall else None}
        for step in self.steps:
            texts[step.name] = step.effect.hold.text if step.effect.hold else step.effect.remains.error
        for approval in self.approvals:
            if approval.key.endswith(f"/{case.step}"):
                texts[case.step] = format_step_summary(case.tool, get_approval_details(approval)["request"])
        return texts.get(case.step) or self.missing_key or ""


async def show_open_cases(visit: Visit) -> Response:
    """Show the totals, a row for each tool and kind of problem, and the cases of the small rows in full."""
    ledger = await visit.backend.open_ledger()
    cases = await list_cases(ledger)
    groups = group_cases(cases)
    sagas_by_group = ({case.saga: None for case in group.cases} for group in groups)
    few = {
        saga: None for sagas in sagas_by_group if len(sagas) <= _MAX_SAGAS_OF_SMALL_GROUP for saga in sagas
    }
    cards = list(few)[:_MAX_CARDS]
    examples = [group.cases[0] for group in groups[:_CASES_PER_PAGE]]
    return visit.render(
        "cases.html",
        totals=format_totals(cases),
        oldest=cases[0].since if cases else None,
        deadline=min(filter(None, (group.deadline for group in groups)), default=None),
        groups=groups,
        cards=cards,
        details=await _read_details(ledger, [*examples, *(case for case in cases if case.saga in cards)]),
        refresh=REFRESH_SECONDS,
        namespaces=visit.backend.namespaces,
        shows_namespaces=await _learn_namespaces(visit, groups),
    )


async def show_case_group(visit: Visit) -> Response:
    """Show one page of a row's cases. It does not refresh, because that would clear the selection."""
    query = visit.parse(_GroupQuery)
    ledger = await visit.backend.open_ledger()
    groups = group_cases(await list_cases(ledger))
    key = (query.namespace, query.tool, query.kind)
    group = next(
        (each for each in groups if (each.namespace_id, each.tool, each.kind) == key),
        CaseGroup(query.namespace, query.tool, query.kind, []),
    )
    pages = max(1, math.ceil(len(group.cases) / _CASES_PER_PAGE))
    page = min(query.page, pages)
    cases = group.cases[(page - 1) * _CASES_PER_PAGE : page * _CASES_PER_PAGE]
    return visit.render(
        "case_group.html",
        totals=format_totals(group.cases),
        group=group,
        cases=cases,
        details=await _read_details(ledger, cases),
        page=page,
        pages=pages,
        namespaces=visit.backend.namespaces,
        shows_namespaces=await _learn_namespaces(visit, groups),
    )


async def _learn_namespaces(visit: Visit, groups: Sequence[CaseGroup]) -> bool:
    """Return whether the page must name namespaces. Temporal is asked only if there are several."""
    namespaces = visit.backend.namespaces
    ids = {group.namespace_id for group in groups}
    if len(ids) > 1:
        await namespaces.learn(visit.backend.connect, ids)
    return len(ids) > 1 or any(map(namespaces.is_foreign, ids))


async def _read_details(ledger: Ledger, cases: Sequence[OpenCase]) -> dict[str, _SagaDetails]:
    search = SagaSearch(ledger)
    details = {case.saga: _SagaDetails() for case in cases}
    asking = {case.saga for case in cases if case.kind == "approval"}

    async def read(ids: list[str]) -> None:
        try:
            for saga, stall in await search.describe_cases(ids, _MAX_STEPS_READ):
                details[saga.id].steps = describe_unresolved_steps(saga)
                details[saga.id].stall = stall
                if saga.id in asking:
                    requests = await list_saga_approvals(ledger, saga.id)
                    details[saga.id].approvals = [each for each in requests if not each.has_failed]
        except LedgerKeyUnavailable as error:  # a missing key must hide only its own sagas
            if len(ids) == 1:
                details[ids[0]].missing_key = str(error)
            else:
                for each in ids:
                    await read([each])

    await read(list(details))
    for labeled in await search.describe(list(details)):
        details[labeled.id].labeled = labeled
    return details
