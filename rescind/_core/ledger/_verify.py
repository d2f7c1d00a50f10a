"""Verifies the journal's hash chain and compares the ledger's rows with the replayed journal.

This module mirrors journal.sql: `compute_hash` repeats its hash, and `_DEFAULT_EFFECT_ROW` the defaults that a first
entry omits. If the two differ, intact ledgers and exports are reported as changed.
"""

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, cast

from rescind._core.contract._errors import truncate_text

LedgerRow = dict[str, Any]

_DEFAULT_EFFECT_ROW: LedgerRow = {
    "tool": "",
    "version": 0,
    "digest": "",
    "fenced": False,
    "attempt": 0,
    "unproven": [],
    "landing": "-infinity",
    "changed": True,
    "found": False,
    "undo_try": 0,
    "undo_landing": "-infinity",
    "dirty": False,
}
"""Values of the columns that an effect's first journal entry omits. Any other omitted column is null."""

_DEFAULT_SAGA_ROW: LedgerRow = {"state": "open", "epoch": 0, "owner": None, "report": None, "part": []}
"""The row of a saga without journal entries, created by a statement that locked it and then changed nothing."""

_TIMESTAMP_COLUMNS = frozenset({"started", "landing", "undo_landing"})
"""Every journaled `timestamptz` column belongs here. Any other is compared as text, which depends on the time zone."""


@dataclass(frozen=True, slots=True)
class HashedJournalEntry:
    """A journal entry in the form that is hashed.

    Attributes:
        n: The sequence number in the saga's journal, from 1.
        at: The time of writing, in microseconds since the Unix epoch.
        event: The operation that wrote the entry.
        body: The changes, as JSON text formatted by PostgreSQL.
        hash: The stored hash, in hexadecimal.
    """

    n: int
    at: int
    event: str
    body: str
    hash: str

    def compute_hash(self, saga: str, n: int, head: bytes) -> bytes:
        """Return the hash of this entry at position `n`, given the previous entry's hash `head`."""
        text = f"{n}\n{self.at}\n{self.event}\n{saga}\n{self.body}"
        return hashlib.sha256(head + text.encode()).digest()


@dataclass(frozen=True, slots=True)
class ReplayedSaga:
    """A saga's row and its effect rows by key, as rebuilt from the journal."""

    saga: LedgerRow = field(default_factory=lambda: dict(_DEFAULT_SAGA_ROW))
    effects: dict[str, LedgerRow] = field(default_factory=dict[str, LedgerRow])


@dataclass(frozen=True, slots=True)
class StoredSagaRows:
    """A saga's stored row, effect rows and journal entries."""

    id: str
    saga: LedgerRow | None
    effects: Sequence[LedgerRow]
    lines: Sequence[HashedJournalEntry]


@dataclass(frozen=True, slots=True)
class Difference:
    """An inconsistency in one saga's records, described by `what`."""

    saga: str
    what: str

    def __str__(self) -> str:
        return f"{self.saga}: {self.what}"


@dataclass(slots=True)
class Verified:
    """The result of a verification: counts of the sagas, effects and journal entries checked, and any differences."""

    sagas: int = 0
    effects: int = 0
    lines: int = 0
    differences: list[Difference] = field(default_factory=list[Difference])

    def add(self, saga: StoredSagaRows) -> None:
        """Verify another saga and add it to the totals."""
        if saga.saga is not None:
            self.sagas += 1
        self.effects += len(saga.effects)
        self.lines += len(saga.lines)
        self.differences += [Difference(saga.id, message) for message in _find_inconsistencies(saga)]


def replay_journal(saga: str, entries: Sequence[HashedJournalEntry]) -> ReplayedSaga:
    """Rebuild a saga and its effects from the journal alone."""
    rebuilt = ReplayedSaga()
    for entry in entries:
        body = cast("dict[str, Any]", json.loads(entry.body))
        rebuilt.saga.update(body.get("saga", {}))
        if "key" in body:
            effect = rebuilt.effects.setdefault(body["key"], {**_DEFAULT_EFFECT_ROW, "saga": saga})
            effect.update(body["effect"])
    return rebuilt


def _find_inconsistencies(recorded: StoredSagaRows) -> Iterator[str]:
    """Describe a break in the hash chain or, if it is intact, each difference between the journal and the rows."""
    chain_error = _find_hash_chain_error(recorded)
    if chain_error:
        yield chain_error
        return
    rebuilt = replay_journal(recorded.id, recorded.lines)
    if recorded.saga is not None:
        row = {name: value for name, value in recorded.saga.items() if name not in {"n", "head"}}
        if not recorded.lines:
            rebuilt.saga.update(id=recorded.id, started=row["started"])
        yield from _diff_row_with_journal("the saga", row, rebuilt.saga)
    rows = {row["key"]: row for row in recorded.effects}
    for key in sorted(rows.keys() | rebuilt.effects.keys()):
        if key not in rows:
            yield f"effect {key} has no row, but the journal has {rebuilt.effects[key]['state']!r}"
        elif key not in rebuilt.effects:
            yield f"effect {key} has a row ({rows[key]['state']!r}), but no journal entry"
        else:
            yield from _diff_row_with_journal(f"effect {key}", rows[key], rebuilt.effects[key])


def _find_hash_chain_error(recorded: StoredSagaRows) -> str | None:
    head = b""
    for n, entry in enumerate(recorded.lines, 1):
        head = entry.compute_hash(recorded.id, n, head)
        if entry.n != n or entry.hash != head.hex():
            return f"journal entry {n} is missing or was changed"
    row = recorded.saga
    if row is None:
        return f"the saga has no row, but {len(recorded.lines)} journal entries"
    if (row["n"], row["head"]) != (len(recorded.lines), head.hex()):
        return f"journal entry {len(recorded.lines) + 1} is missing, or the saga row's count was changed"
    return None


def _diff_row_with_journal(subject: str, row: Mapping[str, Any], rebuilt: Mapping[str, Any]) -> Iterator[str]:
    for name in sorted(row.keys() | rebuilt.keys()):
        actual = _parse_if_timestamp(name, row.get(name))
        expected = _parse_if_timestamp(name, rebuilt.get(name))
        if actual != expected:
            yield f"{subject}: {name} is {_truncated_repr(actual)}, but the journal has {_truncated_repr(expected)}"


def _parse_if_timestamp(name: str, value: Any) -> Any:
    """Parse timestamps before comparing them, because sessions write them in different time zones."""
    is_time = name in _TIMESTAMP_COLUMNS and isinstance(value, str) and not value.endswith("infinity")
    return datetime.fromisoformat(value) if is_time else value


def _truncated_repr(value: object) -> str:
    return truncate_text(repr(str(value) if isinstance(value, datetime) else value), 200)
