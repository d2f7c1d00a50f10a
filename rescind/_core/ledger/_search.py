"""Ledger calls that find sagas by status, workflow type, tool, reference and time."""

import base64
import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from urllib.parse import unquote

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._connection import LedgerConnection
from rescind._core.ledger._errors import LedgerKeyUnavailable
from rescind._core.ledger._labels import list_reference_keys
from rescind._core.ledger._operator_calls import OpenSaga
from rescind._core.ledger._recovery import StalledSaga
from rescind._core.ledger._values import decrypt_result
from rescind._core.ledger._views import SagaSummary
from rescind._core.protocol._pivot_advice import PAST_PIVOT
from rescind._core.protocol._status import SagaStatus

_UNREADABLE_REFERENCE = "(encrypted)"
_SAMPLE_SIZE = 20


@dataclass(frozen=True, slots=True)
class SagaFilter:
    """Conditions that a saga must all meet. It must have started at or after `since`, and before `until`."""

    statuses: tuple[SagaStatus, ...] = ()
    workflow_type: str | None = None
    tool: str | None = None
    reference: str | None = None
    since: datetime | None = None
    until: datetime | None = None

    def build_arguments(
        self, encryption: EncryptionConfig, after: tuple[datetime, str] | None
    ) -> list[object]:
        """Return the arguments of the SQL function `find_sagas`, without the limit."""
        # Sagas are listed by descending position, which is their start time and ledger ID. Both `after` and `until`
        # exclude all sagas from some position on, so the lower one counts.
        upper_bounds: list[tuple[datetime, str]] = []
        if after:
            upper_bounds.append(after)
        if self.until:
            upper_bounds.append((self.until, ""))
        reference_keys = list_reference_keys(self.reference, encryption) if self.reference else None
        last_started, last_id = min(upper_bounds) if upper_bounds else ("infinity", "")
        return [
            list(self.statuses) or None,
            self.workflow_type or None,
            self.tool or None,
            reference_keys,
            self.since or "-infinity",
            last_started,
            last_id,
        ]


@dataclass(frozen=True, slots=True)
class LabeledSaga(SagaSummary):
    """A saga's summary with its labels, as far as they were recorded.

    `has_possible_duplicate` means that an applied step, which is not known to be idempotent, was retried after an
    attempt with an unknown outcome. `has_undone_result` means that an applied step returned the ID of an effect that
    a saga had undone. `holders` are the operators who hold any of its steps. `pivot` is as in `SagaView`.
    """

    workflow_type: str | None = None
    reference: str | None = None
    has_possible_duplicate: bool = False
    holders: tuple[str, ...] = ()
    has_undone_result: bool = False
    pivot: str | None = None

    @property
    def status_text(self) -> str:
        """The status as lists print it."""
        parts = [self.status.describe(self.grades)]
        if self.pivot is not None:
            parts.append(PAST_PIVOT)
        if self.has_possible_duplicate:
            parts.append("possible duplicate")
        if self.has_undone_result:
            parts.append("an effect may be missing")
        return ", ".join(parts)


@dataclass(frozen=True, slots=True)
class UnresolvedCount:
    """How many steps of a tool are unresolved, and in how many sagas."""

    tool: str
    steps: int
    sagas: int


class SagaSearch:
    """Searches the ledger for the commands, the console and the facts in alerts."""

    def __init__(self, ledger: LedgerConnection) -> None:
        self._call = ledger._call_for_value  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (same package)
        self._codec = ledger._codec  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (likewise)
        self._encryption = ledger._encryption  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (likewise)

    async def find(
        self, wanted: SagaFilter, limit: int, *, after: tuple[datetime, str] | None = None
    ) -> list[LabeledSaga]:
        """Return the newest matches. `after` is the start time and ledger ID of the previous page's last saga."""
        arguments = wanted.build_arguments(self._encryption, after)
        sagas = await self._call(list[LabeledSaga], "find_sagas", *arguments, limit)
        return [await self._unpack_reference(saga) for saga in sagas]

    async def browse(
        self,
        wanted: SagaFilter,
        limit: int,
        *,
        after: tuple[datetime, str] | None,
        among: int,
        with_closed_cases: bool,
    ) -> list[LabeledSaga]:
        """Return what `find` returns, and also the sagas whose ID has the text of the wanted reference.

        Args:
            wanted: The conditions.
            limit: The size of a page.
            after: As for `find`.
            among: How many IDs that start with the text are tested, and how many sagas that meet the other conditions.
            with_closed_cases: Whether a saga with a disputed step or an unrepeated undo matches in any status.
        """
        arguments = wanted.build_arguments(self._encryption, after)
        sagas = await self._call(
            list[LabeledSaga],
            "browse_sagas",
            *arguments,
            limit,
            wanted.reference or None,
            among,
            with_closed_cases,
        )
        return [await self._unpack_reference(saga) for saga in sagas]

    async def describe(self, ids: Sequence[str]) -> list[LabeledSaga]:
        """Return the sagas with these ledger IDs, in the same order."""
        sagas = await self._call(list[LabeledSaga], "describe_sagas", list(ids))
        return [await self._unpack_reference(saga) for saga in sagas]

    async def has_unreadable_references(self) -> bool:
        """Return whether this process lacks the key for the reference of one of the newest sagas."""
        sagas = await self.find(SagaFilter(), _SAMPLE_SIZE)
        return any(saga.reference == _UNREADABLE_REFERENCE for saga in sagas)

    async def list_ids(self, namespace_id: str | None, workflow_id: str, key: str, limit: int) -> list[str]:
        """Return the ledger IDs of a workflow ID's newest sagas with this escaped key, which may be empty."""
        return await self._call(list[str], "list_saga_ids", namespace_id, workflow_id, key, limit)

    async def list_execution_ids(
        self, namespace_id: str, workflow_id: str, first_run_id: str | None, key: str | None
    ) -> list[str]:
        """Return the ledger IDs of the sagas in a workflow's latest execution, oldest first, even if they are purged.

        `first_run_id` selects one start of the workflow ID, and the escaped `key` one saga.
        """
        workflow = f"{namespace_id}/{workflow_id}"
        return await self._call(list[str], "list_execution_sagas", workflow, first_run_id, key)

    async def match(self, namespace_id: str | None, name: str, limit: int) -> list[str]:
        """Return the ledger ID of the saga that a ledger ID, a workflow ID or a saga ID names.

        A workflow ID names the saga without a key in its latest execution. If there is none, the result has up to
        `limit` of that execution's newest sagas.
        """
        return await self._call(list[str], "match_sagas", namespace_id, name, limit)

    async def list_missing_indexes(self) -> list[str]:
        """Return the names of the indexes that an upgrade has yet to build."""
        return await self._call(list[str], "list_missing_indexes")

    async def list_tools(self, wanted: Sequence[str]) -> list[str]:
        """Return the tools that are in use, and those in `wanted` that any saga has used."""
        return await self._call(list[str], "list_tools", list(wanted))

    async def count_unresolved(self, prefix: str = "") -> list[UnresolvedCount]:
        """Return the tools that have unresolved steps in sagas whose ID starts with `prefix`, most steps first."""
        return await self._call(list[UnresolvedCount], "count_unresolved", prefix)

    async def list_unresolved_ids(self, prefix: str, tool: str) -> list[str]:
        """Return the ledger IDs with this prefix in which a tool has unresolved steps, newest first."""
        return await self._call(list[str], "list_unresolved_ids", prefix, tool)

    async def list_cases[T](self, rows: type[T]) -> T:
        """Return the open cases of all namespaces as the type `rows`, which only the operators' tools need."""
        return await self._call(rows, "list_cases")

    async def describe_cases(
        self, ids: Sequence[str], limit: int
    ) -> list[tuple[OpenSaga, StalledSaga | None]]:
        """Return up to `limit` unresolved steps and the stall of each of these sagas, in the same order."""
        return await self._call(list[tuple[OpenSaga, StalledSaga | None]], "describe_cases", list(ids), limit)

    async def _unpack_reference(self, saga: LabeledSaga) -> LabeledSaga:
        """Decode and decrypt a saga's reference.

        SQL returns it in Base64, which hides it from the decryption of the whole result. A missing key therefore
        affects only this reference, and not the list.
        """
        if saga.reference is None:
            return saga
        try:
            stored = json.loads(await decrypt_result(self._codec, base64.b64decode(saga.reference)))
        except LedgerKeyUnavailable:
            return replace(saga, reference=_UNREADABLE_REFERENCE)
        return replace(saga, reference=unquote(stored))
