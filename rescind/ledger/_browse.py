"""Paged ledger queries for the console."""

from dataclasses import dataclass
from datetime import datetime
from typing import Literal, TypeAlias

from rescind.ledger._connection import LedgerConnection
from rescind.ledger._decoders import ResultDecoder, single_value_decoder
from rescind.ledger._locks import LockEntry
from rescind.ledger._recovery import StalledSaga
from rescind.ledger._unresolved import OpenSaga
from rescind.ledger._views import SagaSummary, SagaView

SagaScope: TypeAlias = Literal["all", "unfinished", "closed"]


@dataclass(frozen=True, slots=True)
class SagaExcerpt:
    """A bounded part of a saga of any size.

    Attributes:
        view: The saga with one page of its journal, without payloads or before-images. Its effects are those of the
            page, the first with residue, and enough others to derive the saga's outcome.
        summary: The counts of all its effects.
        page_keys: The keys of the page's effects.
        entry_count: The length of the whole journal.
        residue_count: The number of effects with residue.
        unresolved: The newest unresolved effects, if there are any.
        stall: The sweeper's finding, if the saga makes no progress.
        locks: The first locks that the saga holds or waits for.
    """

    view: SagaView
    summary: SagaSummary
    page_keys: tuple[str, ...]
    entry_count: int
    residue_count: int
    unresolved: OpenSaga | None
    stall: StalledSaga | None
    locks: tuple[LockEntry, ...]


_DECODE_SUMMARIES: ResultDecoder[list[SagaSummary]] = single_value_decoder(list[SagaSummary])
_DECODE_EXCERPT: ResultDecoder[SagaExcerpt | None] = single_value_decoder(SagaExcerpt | None)


class BrowseCalls(LedgerConnection):
    """Lists, searches and reads sagas one page at a time."""

    async def page_sagas(
        self, scope: SagaScope, limit: int, *, last_started: datetime | None = None, last_id: str = ""
    ) -> list[SagaSummary]:
        """Return the newest sagas, or those that follow the last saga of the previous page."""
        return await self._call_function(_DECODE_SUMMARIES, "page_sagas", scope, last_started, last_id, limit)

    async def search_sagas(self, prefix: str, limit: int, *, last_id: str = "") -> list[SagaSummary]:
        """Return the sagas whose saga ID starts with `prefix`, in the order of their ledger IDs."""
        return await self._call_function(_DECODE_SUMMARIES, "search_sagas", prefix, last_id, limit)

    async def search_recent_sagas(self, fragment: str, limit: int, *, among: int) -> list[SagaSummary]:
        """Return those of the `among` newest sagas whose saga ID contains `fragment`, ignoring case."""
        return await self._call_function(_DECODE_SUMMARIES, "search_recent_sagas", fragment, among, limit)

    async def browse_saga(
        self, saga: str, limit: int, *, step_offset: int = 0, last_entry: int | None = None
    ) -> SagaExcerpt | None:
        """Return `limit` steps from `step_offset` and `limit` journal entries up to `last_entry`, or None."""
        return await self._call_function(_DECODE_EXCERPT, "browse_saga", saga, step_offset, last_entry, limit)
