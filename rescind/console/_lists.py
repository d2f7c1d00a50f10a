"""The list of sagas by filter. It needs only the ledger."""

from collections.abc import Sequence
from datetime import datetime
from http import HTTPStatus
from typing import Literal

from pydantic import AwareDatetime, BaseModel, Field
from starlette.responses import RedirectResponse, Response

from rescind._core.alerts._models import format_saga_path
from rescind._core.ledger._search import LabeledSaga, SagaFilter, SagaSearch
from rescind._core.protocol._status import SagaStatus
from rescind._durations import parse_time
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import explain_reference_search, find_saga
from rescind._operator._tool_names import resolve_ledger_tool
from rescind.console._visit import REFRESH_SECONDS, Visit
from rescind.ledger import Ledger

_SAGAS_PER_PAGE = 50
_RECENT_SAGAS_SEARCHED = 1000
_ID_SEARCH_NOTE = (
    f"A part of an ID is sought among the newest {_RECENT_SAGAS_SEARCHED:,} sagas that meet the filters. A whole ID is "
    "found at any age."
)

_STATUSES_BY_SCOPE = {
    "all": (),
    "unfinished": (*(status for status in SagaStatus if status.is_in_progress), SagaStatus.NEEDS_A_PERSON),
    "closed": (SagaStatus.UNDONE, SagaStatus.NOT_CLEAN),
}


class _ListQuery(BaseModel):
    """`q` is a reference or an ID. `reference` replaces it after a match, and `status` overrides `scope`."""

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

    @property
    def text(self) -> str:
        """The reference or ID that is searched for."""
        return self.q.strip() or self.reference.strip()

    @property
    def after(self) -> tuple[datetime, str] | None:
        """The position of the previous page's last saga."""
        return (self.last_started, self.last_id) if self.last_started else None

    def build_filter(self) -> SagaFilter:
        """Raise `Stopped` for an invalid time."""
        statuses = (self.status,) if self.status else _STATUSES_BY_SCOPE[self.scope]
        since = _parse_time_field(self.since, "Started since")
        until = _parse_time_field(self.until, "Started before")
        return SagaFilter(statuses, self.type.strip(), self.tool.strip(), self.text, since, until)

    def list_conditions(self) -> dict[str, str]:
        """Return the parameters that restrict the list."""
        return self.model_dump(mode="json", exclude_defaults=True, exclude={"last_started", "last_id"})


def _parse_time_field(text: str, label: str) -> datetime | None:
    try:
        return parse_time(text.strip())
    except ValueError:
        message = f"{label} must be an age such as 2h or 7d, or a time in UTC such as 2026-01-31 14:00."
        raise Stopped(message, ExitCode.BAD_INPUT) from None


async def list_sagas(visit: Visit) -> Response:
    """List the sagas that match the search and the filters. A filter that is invalid comes back in its form."""
    query = visit.parse(_ListQuery)
    ledger = await visit.backend.open_ledger()
    try:
        if tool := query.tool.strip():
            query.tool = await resolve_ledger_tool(ledger, tool)
        wanted = query.build_filter()
    except Stopped as stopped:
        return await _render_list(visit, query, [], problem=str(stopped), status=HTTPStatus.BAD_REQUEST)
    if query.text and query.list_conditions().keys() <= {"q", "reference"}:
        return await _search_without_filter(visit, ledger, query, wanted)
    sagas = await _browse(ledger, query, wanted)
    return await _render_list(visit, query, sagas, note=_ID_SEARCH_NOTE if query.text else None)


async def _browse(ledger: Ledger, query: _ListQuery, wanted: SagaFilter) -> list[LabeledSaga]:
    return await SagaSearch(ledger).browse(
        wanted,
        _SAGAS_PER_PAGE + 1,
        after=query.after,
        among=_RECENT_SAGAS_SEARCHED,
        with_closed_cases=query.scope == "unfinished" and not query.status,
    )


async def _search_without_filter(
    visit: Visit, ledger: Ledger, query: _ListQuery, wanted: SagaFilter
) -> Response:
    """Try the text as a reference, and then as an ID. A saga's name that starts no ID leads straight to its page."""
    # The next pages of a search by reference have `reference` instead of `q`.
    if not (query.q and query.after):
        sagas = await SagaSearch(ledger).find(wanted, _SAGAS_PER_PAGE + 1, after=query.after)
        if not query.q or any(saga.reference for saga in sagas):
            return await _render_list(
                visit, query.model_copy(update={"q": "", "reference": query.text}), sagas
            )
    problem = None
    if not query.after and not await ledger.search_sagas(query.text, 1):
        try:
            if view := await find_saga(ledger, query.text, None):
                return RedirectResponse(format_saga_path(view.id), 303)
        except Stopped as stopped:  # the saga was purged
            problem = str(stopped)
    sagas = await _browse(ledger, query, wanted)
    return await _render_list(visit, query, sagas, note=_ID_SEARCH_NOTE if sagas else None, problem=problem)


async def _render_list(
    visit: Visit,
    query: _ListQuery,
    sagas: Sequence[LabeledSaga],
    *,
    note: str | None = None,
    problem: str | None = None,
    status: int = HTTPStatus.OK,
) -> Response:
    is_valid = status == HTTPStatus.OK
    hint = (
        await explain_reference_search(await visit.backend.open_ledger())
        if query.text and not sagas
        else None
    )
    return visit.render(
        "sagas.html",
        status,
        query=query,
        conditions=query.list_conditions(),
        statuses=list(SagaStatus),
        sagas=sagas[:_SAGAS_PER_PAGE],
        has_more=len(sagas) > _SAGAS_PER_PAGE,
        note=" ".join(filter(None, (hint, note))),
        problem=problem,
        is_valid=is_valid,
        refresh=REFRESH_SECONDS if is_valid else None,
    )
