"""Finds the rows and values that are in one reading of the tables but not in another."""

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Sequence
from dataclasses import dataclass, field

from rescind.tools.postgres._table_content import Column, Table

WHOLE_ROWS = ""
"""Stands in place of a column name, which is never empty."""


@dataclass(frozen=True, slots=True)
class TableDiff:
    """What `source` has and `target` lacks.

    Attributes:
        target: The same table in the other reading, if it exists there.
        kept: Pairs of columns that exist in both.
        dropped: Columns that only `source` has, by name.
        missing: Positions of the rows that lost their value, for each kept column and for `WHOLE_ROWS`.
    """

    source: Table
    target: Table | None
    kept: list[tuple[Column, Column]]
    dropped: dict[str, Column]
    missing: dict[str, list[int]] = field(default_factory=dict[str, list[int]])

    @property
    def is_compared(self) -> bool:
        """Whether the content of both readings is known."""
        return self.source.is_scanned and (
            self.target is None or self.target.is_scanned or not self.source.rows
        )

    def may_change_values(self, ignored_columns: Collection[str] = ()) -> bool:
        """Return whether anything other than inserts and new columns may have happened to the table."""
        old = self.source.relation
        new = self.target.relation if self.target else None
        if new is None or new.filenode != old.filenode or old.kind == "f":
            return True
        writes = new.writes.count_since(old.writes)
        if writes.updated or writes.deleted or any(left.number != right.number for left, right in self.kept):
            return True
        return any(
            layout not in new.layout and column.name not in ignored_columns and not column.is_derived
            for column, layout in zip(self.source.columns, old.layout, strict=True)
        )

    def count_deleted(self) -> int:
        """Return how many rows this session deleted between the readings."""
        return self.target.relation.writes.deleted - self.source.relation.writes.deleted if self.target else 0


def describe_data(table: Table, column: str) -> str:
    """Name a table's rows or a column's values. The text has no counts, so it stays valid on a live table."""
    return (
        f"rows of {table.name}" if column == WHOLE_ROWS else f"values in the column {column} of {table.name}"
    )


def diff_tables(source: list[Table], target: list[Table], *, follow_renames: bool) -> list[TableDiff]:
    """Compare two readings. `follow_renames` matches tables and columns by identity first, instead of by name."""
    diffs: list[TableDiff] = []
    for old, new in _match_items(
        source, target, lambda table: table.relation.oid, follow_renames=follow_renames
    ):
        is_same = new is not None and new.relation.oid == old.relation.oid
        identify: Callable[[Column], Hashable] = (lambda column: column.number) if is_same else id
        pairs = _match_items(old.columns, new.columns, identify, follow_renames=follow_renames) if new else []
        kept = [(left, right) for left, right in pairs if right]
        diff = TableDiff(old, new, kept, {left.name: left for left, right in pairs if not right})
        if diff.is_compared and old.rows:
            diff.missing.update(_find_missing(old, new, kept) if new else {WHOLE_ROWS: list(range(old.rows))})
        diffs.append(diff)
    return diffs


def _match_items[ItemT: (Table, Column)](
    source: list[ItemT], target: list[ItemT], identify: Callable[[ItemT], Hashable], *, follow_renames: bool
) -> list[tuple[ItemT, ItemT | None]]:
    keys: list[Callable[[ItemT], Hashable]] = [identify, lambda item: item.name]
    matches: dict[str, ItemT] = {}
    for key in keys if follow_renames else reversed(keys):
        taken = {item.name for item in matches.values()}
        free = {key(item): item for item in target if item.name not in taken}
        matches = {item.name: free[key(item)] for item in source if key(item) in free} | matches
    return [(item, matches.get(item.name)) for item in source]


def _find_missing(old: Table, new: Table, kept: list[tuple[Column, Column]]) -> dict[str, list[int]]:
    if old.rows <= new.rows and all(left.values == right.values[: old.rows] for left, right in kept):
        return {}
    unmatched = find_surplus(*_hash_pairs(old, new, kept))
    key = [pair for pair in kept if pair[0].is_key]
    if not unmatched or not key or len(key) < sum(column.is_key for column in old.columns):
        return {WHOLE_ROWS: unmatched} if unmatched else {}
    old_keys, new_keys = _hash_pairs(old, new, key)
    positions = {value: row for row, value in enumerate(new_keys)}
    updated = [(row, positions[old_keys[row]]) for row in unmatched if old_keys[row] in positions]
    missing = {WHOLE_ROWS: [row for row in unmatched if old_keys[row] not in positions]}
    for left, right in kept:
        missing[left.name] = [row for row, other in updated if left.values[row] != right.values[other]]
    return {name: rows for name, rows in missing.items() if rows}


def _hash_pairs(old: Table, new: Table, pairs: list[tuple[Column, Column]]) -> tuple[list[int], list[int]]:
    """Hash each row of both tables. Python's hash is fast but may change between versions, so it is never stored."""
    return (
        list(map(hash, zip([0] * old.rows, *(left.values for left, _ in pairs), strict=True))),
        list(map(hash, zip([0] * new.rows, *(right.values for _, right in pairs), strict=True))),
    )


def find_surplus(items: Sequence[int], others: Sequence[int]) -> list[int]:
    """Return the positions of the items that have no counterpart. Duplicates need one each."""
    available = Counter(others)
    surplus = list[int]()
    for position, item in enumerate(items):
        if available.get(item):
            available[item] -= 1
        else:
            surplus.append(position)
    return surplus
