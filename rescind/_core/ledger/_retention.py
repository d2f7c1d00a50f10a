"""Exports and purges sagas a page at a time, and writes the export file."""

import asyncio
import hashlib
import json
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import IO, Final

from rescind._core.ledger._connection import LedgerConnection
from rescind._core.protocol._states import SagaState

DEFAULT_BATCH_SIZE = 200
MAX_BATCH_SIZE = 10_000

_UNIX_EPOCH = datetime.fromtimestamp(0, UTC)


@dataclass(frozen=True, slots=True)
class ExportResult:
    """The number of exported sagas, including tombstones, and the SHA-256 of the whole file."""

    sagas: int
    sha256: str


@dataclass(frozen=True, slots=True)
class PurgedSaga:
    """The tombstone of a purged saga. `has_effects` is True if a step was still applied or had left residue.

    `Ledger.find_purged` returns it, whereas `Ledger.show` returns None for a purged saga.
    """

    id: str
    state: SagaState
    has_effects: bool
    started: datetime
    purged: datetime


@dataclass(frozen=True, slots=True)
class PurgeResult:
    """Counts of the sagas that last changed before `cutoff`: those purged, and those kept by reason.

    The reasons in `kept` are:

    - `longer name`: The ID continues the last word of the prefix, as `customer-12` does for `customer-1`.
    - `unresolved`: A step is stuck or in doubt.
    - `unfinished`: The saga is running or being undone, or the sweeper has not yet confirmed its commit.
    - `attempt in flight`: An attempt can still take effect, or never reported and its deadline passed less than 30
      days ago.
    - `undo requested`: An undo has a pending or unused approval.
    - `undo window open`: An applied step is within the `undo_within` that its tool had when it ran.
    - `locked`: The saga holds or waits for a lock.
    - `needed by another saga`: A stuck step conflicts with it, or a running step may have read what it restored.
    - `ledger paused`: The namespace awaits repair after a failover or restore.
    - `in use`: Another transaction is changing the saga.
    """

    cutoff: datetime
    purged: int = 0
    kept: Counter[str] = field(default_factory=Counter[str])


@dataclass(frozen=True, slots=True)
class _ExportPage:
    """One line of JSON per saga. `after` is where the next page starts, or None at the end."""

    lines: list[str]
    after: str | None


@dataclass(frozen=True, slots=True)
class _PurgeBatch:
    """`kept` has one reason per saga that was kept. `after` is where the next batch starts, or None at the end."""

    purged: int
    kept: list[str]
    after: tuple[str, str] | None


class RetentionCalls(LedgerConnection):
    """Exports and purges sagas while workers keep running."""

    async def export(
        self,
        file: IO[bytes],
        *,
        older_than: timedelta | datetime | None = None,
        prefix: str = "",
        progress: Callable[[int], None] | None = None,
    ) -> ExportResult:
        """Write sagas and their journals as JSON Lines for `verify_export`. Encrypted values stay encrypted.

        Args:
            file: A file opened in binary mode.
            older_than: Export only sagas whose last change is older than this age or time, and no tombstones.
            prefix: Export only sagas whose ID starts with this, and does not continue its last word or number.
            progress: Called after each page with the number of sagas written so far.

        Raises:
            ValueError: `older_than` is negative, in the future, or has no time zone.
        """
        cutoff = None if older_than is None else (await self._resolve_cutoff(older_than)).isoformat()
        now = await self._call_for_value(datetime, "database_time")
        writer = ExportWriter(file, started=now.isoformat(), prefix=prefix, older_than=cutoff)
        page = _ExportPage(lines=[], after="")  # the position before all sagas
        while page.after is not None:
            page = await self._call_for_object(_ExportPage, "export_page", prefix, page.after, cutoff)
            await asyncio.to_thread(writer.write_sagas, page.lines)
            if progress:
                progress(writer.sagas)
        return writer.finish()

    async def purge(
        self,
        *,
        older_than: timedelta | datetime,
        prefix: str = "",
        dry_run: bool = False,
        batch_size: int = DEFAULT_BATCH_SIZE,
        progress: Callable[[PurgeResult], None] | None = None,
    ) -> PurgeResult:
        """Replace finished sagas with tombstones, after which they cannot be undone. Needs the administrator's DSN.

        Each batch is a transaction, so an interrupted purge is safe to repeat.

        Args:
            older_than: Purge only sagas whose last change is older than this age or time.
            prefix: Purge only sagas whose ID starts with this, and does not continue its last word or number.
            dry_run: Count the sagas and change nothing.
            batch_size: The maximum number of sagas per transaction.
            progress: Called after each batch with the totals so far.

        Raises:
            ValueError: `older_than` is negative, in the future, or has no time zone, or `batch_size` is out of range.
        """
        if not 1 <= batch_size <= MAX_BATCH_SIZE:
            raise ValueError(f"batch_size must be from 1 to {MAX_BATCH_SIZE}, not {batch_size}")
        cutoff = await self._resolve_cutoff(older_than)
        result = PurgeResult(cutoff)
        batch = _PurgeBatch(purged=0, kept=[], after=("-infinity", ""))  # the position before all sagas
        while batch.after is not None:
            batch = await self._call_for_object(
                _PurgeBatch, "purge_batch", cutoff.isoformat(), prefix, *batch.after, batch_size, dry_run
            )
            result = PurgeResult(cutoff, result.purged + batch.purged, result.kept + Counter(batch.kept))
            if progress and batch.after:
                progress(result)
        return result

    async def find_purged(
        self,
        name: str,
        namespace_id: str | None = None,
        *,
        key: str | None = None,
        only_applied: bool = False,
    ) -> PurgedSaga | None:
        """Return the newest purged saga whose full ID, saga ID or workflow ID is `name`, or None.

        `key` is a saga key as it appears in IDs. `only_applied` selects committed sagas whose effects remain.
        """
        return await self._call_for_object(
            PurgedSaga | None, "find_purged", name, namespace_id, key, only_applied
        )

    async def _resolve_cutoff(self, older_than: timedelta | datetime) -> datetime:
        """Return the time that `older_than` stands for by the database's clock, but none before 1970."""
        now = await self._call_for_value(datetime, "database_time")
        if isinstance(older_than, datetime) and older_than.utcoffset() is None:
            raise ValueError(f"the time {older_than} needs a time zone")
        age = now - older_than if isinstance(older_than, datetime) else older_than
        if age < timedelta():
            raise ValueError(f"expected a positive age or a time in the past, not {older_than}")
        return now - min(age, now - _UNIX_EPOCH)


class ExportWriter:
    """Writes an export. The file is incomplete until `finish` is called.

    `rescind/ledger/_export_file.py` checks a file against `HEADER` and `format_trailer`, so a change to either would
    make it reject existing exports.
    """

    HEADER: Final = {"type": "rescind-export", "format": 1}

    def __init__(self, file: IO[bytes], **header: str | None) -> None:
        self._file = file
        self._hash = hashlib.sha256()
        self.sagas = 0
        self._write_line(json.dumps({**self.HEADER, **header}))

    def write_sagas(self, lines: Iterable[str]) -> None:
        """Append one line of JSON per saga."""
        for line in lines:
            self._write_line(line)
            self.sagas += 1

    def finish(self) -> ExportResult:
        """Write the trailer."""
        self._write_line(self.format_trailer(self.sagas, self._hash.hexdigest()))
        self._file.flush()
        return ExportResult(self.sagas, self._hash.hexdigest())

    @staticmethod
    def format_trailer(sagas: int, sha256: str) -> str:
        """Return the last line, given the hash of all earlier ones."""
        return json.dumps({"type": "end", "sagas": sagas, "sha256": sha256})

    def _write_line(self, text: str) -> None:
        line = f"{text}\n".encode()
        self._file.write(line)
        self._hash.update(line)
