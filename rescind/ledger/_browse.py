"""Paged ledger queries for the console."""

import base64
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, TypeAlias, TypeVar

from rescind.ledger._approvals import (
    _with_plain_digest,  # pyright: ignore[reportPrivateUsage]  (both modules are parts of one client)
)
from rescind.ledger._cipher import decrypt_result
from rescind.ledger._connection import LedgerConnection
from rescind.ledger._decoders import ResultDecoder, object_decoder, single_value_decoder
from rescind.ledger._errors import LedgerKeyUnavailable
from rescind.ledger._locks import LockEntry
from rescind.ledger._recovery import StalledSaga
from rescind.ledger._results import OpenGate
from rescind.ledger._unresolved import OpenSaga
from rescind.ledger._views import SagaSummary, SagaView

T = TypeVar("T")

SagaScope: TypeAlias = Literal["all", "unfinished", "closed"]


@dataclass(frozen=True, slots=True)
class ListedSaga(SagaSummary):
    """A saga's summary, and whether it waits for an operator."""

    has_pending_approval: bool = False


@dataclass(frozen=True, slots=True)
class UnreadableCase:
    """An open case that this process cannot decrypt. `problem` names the missing key or codec."""

    saga: str
    problem: str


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


_DECODE_SUMMARIES: ResultDecoder[list[ListedSaga]] = single_value_decoder(list[ListedSaga])
_DECODE_EXCERPT: ResultDecoder[SagaExcerpt | None] = single_value_decoder(SagaExcerpt | None)
_DECODE_PACKED_CASES: ResultDecoder[list[tuple[str, str]]] = single_value_decoder(list[tuple[str, str]])
_DECODE_APPROVAL: ResultDecoder[OpenGate] = object_decoder(OpenGate)
_DECODE_UNRESOLVED: ResultDecoder[OpenSaga] = object_decoder(OpenSaga)
_DECODE_STALL: ResultDecoder[StalledSaga] = object_decoder(StalledSaga)


class BrowseCalls(LedgerConnection):
    """Lists, searches and reads sagas one page at a time."""

    async def browse_approvals(self, prefix: str, limit: int) -> list[OpenGate | UnreadableCase]:
        """Return what `gates` returns, except that a missing key affects only its own cases."""
        cases = await self._browse_cases(_DECODE_APPROVAL, "approvals", prefix, limit)
        return [_with_plain_digest(case) if isinstance(case, OpenGate) else case for case in cases]

    async def browse_unresolved(self, limit: int) -> list[OpenSaga | UnreadableCase]:
        """Return what `desk` returns, except that a missing key affects only its own cases."""
        return await self._browse_cases(_DECODE_UNRESOLVED, "unresolved", "", limit)

    async def browse_stalls(self, limit: int) -> list[StalledSaga | UnreadableCase]:
        """Return what `list_stalls` returns, except that a missing key affects only its own cases."""
        return await self._browse_cases(_DECODE_STALL, "stalls", "", limit)

    async def _browse_cases(
        self, decoder: ResultDecoder[T], kind: str, prefix: str, limit: int
    ) -> list[T | UnreadableCase]:
        cases: list[T | UnreadableCase] = []
        for saga, packed in await self._call_function(
            _DECODE_PACKED_CASES, "pack_cases", kind, prefix, limit
        ):
            try:
                cases.append(decoder(await decrypt_result(self._codec, base64.b64decode(packed))))
            except LedgerKeyUnavailable as error:
                cases.append(UnreadableCase(saga, str(error)))
        return cases

    async def page_sagas(
        self, scope: SagaScope, limit: int, *, last_started: datetime | None = None, last_id: str = ""
    ) -> list[ListedSaga]:
        """Return the newest sagas, or those that follow the last saga of the previous page."""
        return await self._call_function(_DECODE_SUMMARIES, "page_sagas", scope, last_started, last_id, limit)

    async def search_sagas(self, prefix: str, limit: int, *, last_id: str = "") -> list[ListedSaga]:
        """Return the sagas whose saga ID starts with `prefix`, in the order of their ledger IDs."""
        return await self._call_function(_DECODE_SUMMARIES, "search_sagas", prefix, last_id, limit)

    async def search_recent_sagas(self, fragment: str, limit: int, *, among: int) -> list[ListedSaga]:
        """Return those of the `among` newest sagas whose saga ID contains `fragment`, ignoring case."""
        return await self._call_function(_DECODE_SUMMARIES, "search_recent_sagas", fragment, among, limit)

    async def browse_saga(
        self, saga: str, limit: int, *, step_offset: int = 0, last_entry: int | None = None
    ) -> SagaExcerpt | None:
        """Return `limit` steps from `step_offset` and `limit` journal entries up to `last_entry`, or None."""
        return await self._call_function(_DECODE_EXCERPT, "browse_saga", saga, step_offset, last_entry, limit)
