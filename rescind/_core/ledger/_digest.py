"""The ledger calls that collect the cases of shared notices for the daily digest."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from rescind._core.ledger._connection import LedgerConnection
from rescind._core.ledger._values import JsonDocument
from rescind._core.protocol._payloads import NoticeText

_MAX_CAUSES = 50
_MAX_SAGAS = 20


@dataclass(frozen=True, slots=True)
class DigestCause:
    """The cases of one shared notice.

    Attributes:
        count: The number of sagas that had this cause.
        all_causes: The number of the digest's causes, including those that it does not list.
        sagas: The earliest of those sagas.
        task_queue: The task queue of most of them.
        finding: The text of one case.
    """

    count: int
    all_causes: int
    sagas: list[str]
    task_queue: str | None
    finding: NoticeText


@dataclass(frozen=True, slots=True)
class Digest:
    """The cases before `until`. If it `is_due` and has no `causes`, operators have already been told of each."""

    until: datetime
    is_due: bool
    causes: list[DigestCause]


class DigestCalls(LedgerConnection):
    """The methods of `Ledger` for shared notices."""

    async def record_notice(
        self, namespace_id: str, saga: str, task_queue: str | None, text: NoticeText, *, is_sent: bool
    ) -> None:
        """Add a saga's case to the next digest, unless operators were told of it or it is already there."""
        finding = JsonDocument(text.model_dump(mode="json"))
        await self._call_for_value(
            bool, "record_notice", namespace_id, text.key, saga, task_queue, finding, is_sent
        )

    async def read_digest(self, namespace_id: str) -> Digest:
        """Return the cases before today that no digest has had."""
        return await self._call_for_object(Digest, "read_digest", namespace_id, _MAX_CAUSES, _MAX_SAGAS)

    async def close_digest(self, namespace_id: str, digest: Digest) -> None:
        """Forget the cases of a digest that was sent."""
        await self._call_for_value(bool, "close_digest", namespace_id, digest.until.isoformat())

    async def has_kept_write(self, executions: Sequence[str]) -> bool:
        """Return whether a saga of these executions keeps a write. Each is the ledger ID of a saga without a key."""
        return await self._call_for_value(bool, "has_kept_write", list(executions))
