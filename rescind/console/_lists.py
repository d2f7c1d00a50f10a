"""The list of sagas by filter. It needs only the ledger.

The Content-Security-Policy allows no script, so a list refreshes by reloading. It therefore has no input field: its
search form is the same page with `edit` set, which does not refresh.
"""

from typing import Literal

from pydantic import AwareDatetime, BaseModel, Field
from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse, Response

from rescind._core.alerts._models import format_saga_path
from rescind._core.ledger._search import LabeledSaga, SagaFilter, SagaSearch
from rescind._core.protocol._status import SagaStatus
from rescind._durations import parse_time
from rescind._operator._errors import Stopped
from rescind._operator._find_saga import REFERENCE_HINT, find_saga
from rescind._operator._tool_names import resolve_ledger_tool
from rescind.console._visit import Visit
from rescind.ledger import Ledger

REFRESH_SECONDS = 10
_SAGAS_PER_PAGE = 50
_RECENT_SAGAS_SEARCHED = 1000

_STATUSES_BY_SCOPE = {
    "all": (),
    "unfinished": (*(status for status in SagaStatus if status.is_in_progress), SagaStatus.NEEDS_A_PERSON),
    "closed": (SagaStatus.UNDONE, SagaStatus.NOT_CLEAN),
}


class _ListQuery(BaseModel):
    """`q` is a reference or an ID. `reference` is only a reference, and `status` overrides `scope`."""

    q: str = Field(default="", max_length=1000)
    reference: str = ""
    scope: Literal["all", "unfinished", "closed"] = "all"
    status: SagaStatus | Literal[""] = ""
    type: str = ""
    tool: str = ""
    since: str = ""
    until: str = ""
    last_started: AwareDatetime | None = None
    last_id: str = ""
    edit: bool = False

    def build_filter(self) -> SagaFilter:
        try:
            since = parse_time(self.since.strip())
            until = parse_time(self.until.strip())
        except ValueError as error:
            raise HTTPException(400, f"Invalid time: {error}. Go back and correct it.") from None
        statuses = (self.status,) if self.status else _STATUSES_BY_SCOPE[self.scope]
        return SagaFilter(
            statuses, self.type.strip(), self.tool.strip(), self.reference.strip(), since, until
        )

    def list_conditions(self) -> dict[str, str]:
        """Return the parameters that restrict the list."""
        return self.model_dump(
            mode="json", exclude_defaults=True, exclude={"last_started", "last_id", "edit"}
        )


async def list_sagas(visit: Visit) -> Response:
    """List the newest sagas that match the filters, or those whose ID matches a search."""
    query = visit.parse(_ListQuery)
    ledger = await visit.backend.open_ledger()
    limit = _SAGAS_PER_PAGE
    if tool := query.tool.strip():
        query.tool = await resolve_ledger_tool(ledger, tool)
    search = SagaSearch(ledger)
    text = query.q.strip()
    note = None
    problem = None
    by_reference = query.model_copy(update={"q": "", "reference": text or query.reference})
    after = (query.last_started, query.last_id) if query.last_started else None
    is_plain_search = bool(text) and query.list_conditions().keys() == {"q"}
    # The next pages of a search by reference have `reference` instead of `q`.
    sagas = (
        []
        if is_plain_search and after
        else await search.find(by_reference.build_filter(), limit + 1, after=after)
    )
    if is_plain_search and not any(saga.reference for saga in sagas):
        sagas, note = await _search_ids(ledger, text, query.last_id)
        if not sagas and not after:
            try:
                if view := await find_saga(ledger, text, None):
                    return RedirectResponse(format_saga_path(view.id), 303)
            except Stopped as stopped:  # the saga was purged
                problem = str(stopped)
            sagas, note = await _search_inside_ids(ledger, text)
    else:
        query = by_reference
    return visit.render(
        "sagas.html",
        query=query,
        conditions=query.list_conditions(),
        statuses=list(SagaStatus),
        sagas=sagas[:limit],
        has_more=len(sagas) > limit,
        note=note if sagas else (text or query.reference) and REFERENCE_HINT,
        problem=problem,
        refresh=None if query.edit else REFRESH_SECONDS,
    )


async def _search_ids(ledger: Ledger, prefix: str, last_id: str) -> tuple[list[LabeledSaga], str]:
    found = await ledger.search_sagas(prefix, _SAGAS_PER_PAGE + 1, last_id=last_id)
    note = "IDs that start with this text, in alphabetical order:"
    return await SagaSearch(ledger).describe([saga.id for saga in found]), note


async def _search_inside_ids(ledger: Ledger, fragment: str) -> tuple[list[LabeledSaga], str]:
    found = await ledger.search_recent_sagas(fragment, _SAGAS_PER_PAGE, among=_RECENT_SAGAS_SEARCHED)
    note = f"IDs that contain this text, among the newest {_RECENT_SAGAS_SEARCHED:,} sagas:"
    return await SagaSearch(ledger).describe([saga.id for saga in found]), note
