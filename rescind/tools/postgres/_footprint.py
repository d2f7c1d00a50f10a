"""Summarizes the data that `down` removed in its trial. Anything else that it removes later was written by others."""

import base64
import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from rescind._core.contract._models import FrozenModel
from rescind.tools.postgres._table_content import Table
from rescind.tools.postgres._table_diff import WHOLE_ROWS, TableDiff, find_surplus

MAX_LISTED_ENTRIES = 10_000
"""Bounds the marker, at about 200 kB for each column. A larger footprint is stored only as a checksum."""

_ENTRY_BYTES = 16
_VALUE_BITS = 64
_ROW_ID_SHIFT = 32  # half of a hash is enough, because a collision only causes a conflict


class Footprint(FrozenModel):
    """A set of rows, or of values in one column. Each entry is a hash of a row's key and a hash of its content.

    Attributes:
        checksum: The hash of all entries.
        size: The number of entries.
        entries: The entries in Base64, or None if there are too many.
    """

    checksum: str
    size: int
    entries: str | None

    def decode_entries(self) -> list[int]:
        """Return the listed entries."""
        data = base64.b64decode(self.entries or "")
        return [
            int.from_bytes(data[start : start + _ENTRY_BYTES]) for start in range(0, len(data), _ENTRY_BYTES)
        ]


Footprints: TypeAlias = dict[str, dict[str, Footprint]]
"""By table, then by column or `WHOLE_ROWS`."""

RowClaims: TypeAlias = dict[str, dict[str, list[int] | None]]
"""`Table.row_ids` by table, then by column or `WHOLE_ROWS`. None if the rows have no key or are too many."""


@dataclass(frozen=True, slots=True)
class UnexpectedChange:
    """Rows of `diff.source` in which `down` changed something that it did not change in the trial.

    Attributes:
        is_certain: False if only a checksum was recorded. `rows` then includes the expected ones.
    """

    diff: TableDiff
    column: str
    rows: Sequence[int]
    is_certain: bool = True


def record_footprints(diffs: list[TableDiff], limit: int | None = None) -> Footprints:
    """Summarize the rows and values that are missing from the targets, or a sample of `limit` for each column."""
    footprints: Footprints = {}
    for diff in diffs:
        for column, _, entries in _iter_entries(diff):
            if entries:
                footprints.setdefault(diff.source.name, {})[column] = _build_footprint(
                    sorted(entries)[:limit]
                )
    return footprints


def record_row_claims(diffs: list[TableDiff]) -> RowClaims:
    """Identify the rows whose content is missing from the targets."""
    claims: RowClaims = {}
    for diff in diffs:
        table = diff.source
        for column in [*diff.missing, *diff.dropped]:
            rows = diff.missing.get(column, [])
            columns = claims.setdefault(table.name, {})
            known = columns.get(column, [])
            if known is not None and table.row_ids and 0 < len(rows) <= MAX_LISTED_ENTRIES:
                columns[column] = sorted({*known, *(table.row_ids[row] >> _ROW_ID_SHIFT for row in rows)})
            else:
                columns[column] = None
    return claims


def count_recorded(footprints: Footprints, table: str, column: str) -> int:
    """Return how many rows or values were recorded."""
    footprint = footprints.get(table, {}).get(column)
    return footprint.size if footprint else 0


def find_present(table: Table, column: str, footprint: Footprint, *, by_key: bool = False) -> list[bool]:
    """Return for each listed entry whether the table holds it now. With `by_key`, an edited row counts too."""
    keys = table.hash_rows([each for each in table.columns if each.is_key] or table.columns)
    values = table.hash_rows(each for each in table.columns if column in (WHOLE_ROWS, each.name))
    shift = _VALUE_BITS if by_key else 0
    present = {(key << _VALUE_BITS | value) >> shift for key, value in zip(keys, values, strict=True)}
    return [entry >> shift in present for entry in footprint.decode_entries()]


def find_unexpected_changes(diffs: list[TableDiff], expected: Footprints) -> list[UnexpectedChange]:
    """Return the missing rows and values that the recorded footprints do not account for."""
    changes: list[UnexpectedChange] = []
    for diff in diffs:
        for column, rows, entries in _iter_entries(diff):
            recorded = expected.get(diff.source.name, {}).get(column) or _build_footprint([])
            if _build_footprint(entries).checksum == recorded.checksum:
                continue
            if recorded.entries is None:
                candidates = range(diff.source.rows) if column in diff.dropped else rows
                changes.append(UnexpectedChange(diff, column, candidates, is_certain=False))
            else:
                edited = _find_edited_rows(diff, column, rows, entries, recorded.decode_entries())
                changes.append(UnexpectedChange(diff, column, edited))
    return [change for change in changes if change.rows]


def has_surviving_rows(diff: TableDiff, expected: Footprints) -> bool:
    """Return whether a row that `down` deleted in the trial is still there."""
    recorded = expected.get(diff.source.name, {}).get(WHOLE_ROWS)
    if not (recorded and diff.is_compared and any(column.is_key for column in diff.source.columns)):
        return False
    keys = {entry >> _VALUE_BITS for entry in recorded.decode_entries()}
    deleted = set(diff.missing.get(WHOLE_ROWS, ()))
    return any(key in keys and row not in deleted for row, key in enumerate(_hash_keys(diff)))


def _find_edited_rows(
    diff: TableDiff, column: str, rows: list[int], entries: list[int], recorded: list[int]
) -> list[int]:
    surplus = [rows[position] for position in find_surplus(entries, recorded)]
    if column not in diff.dropped:
        return surplus
    # This also finds a value that was set back to the default, and so has no entry.
    changed_keys = {recorded[position] >> _VALUE_BITS for position in find_surplus(recorded, entries)}
    edited = [row for row, key in enumerate(_hash_keys(diff)) if key in changed_keys]
    # A later row's value counts even if a default such as `now()` wrote it, because nothing can generate it again.
    return sorted({*edited, *surplus})


def _iter_entries(diff: TableDiff) -> Iterator[tuple[str, list[int], list[int]]]:
    """Yield each affected column with the positions and entries of its missing values. A default is not data."""
    if not (diff.is_compared and (diff.missing or diff.dropped)):
        return
    table = diff.source
    keys = _hash_keys(diff)
    if deleted := diff.missing.get(WHOLE_ROWS):
        hashes = table.hash_rows(table.columns)
        yield WHOLE_ROWS, deleted, [keys[row] << _VALUE_BITS | hashes[row] for row in deleted]
    for column in table.columns:
        if column.name in diff.dropped:
            rows = [row for row, value in enumerate(column.values) if value != column.default]
        else:
            rows = diff.missing.get(column.name, [])
        if not column.is_derived:
            yield column.name, rows, [keys[row] << _VALUE_BITS | column.values[row] for row in rows]


def _hash_keys(diff: TableDiff) -> Sequence[int]:
    """Identify each row by its key or, if the table has none, by the columns that remain."""
    key = [column for column in diff.source.columns if column.is_key]
    return diff.source.hash_rows(key or [column for column, _ in diff.kept])


def _build_footprint(entries: list[int]) -> Footprint:
    data = b"".join(entry.to_bytes(_ENTRY_BYTES) for entry in sorted(entries))
    listed = base64.b64encode(data).decode() if len(entries) <= MAX_LISTED_ENTRIES else None
    return Footprint(checksum=hashlib.sha256(data).hexdigest(), size=len(entries), entries=listed)
