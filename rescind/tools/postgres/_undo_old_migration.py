"""Undoes a migration whose marker has no `trial`, and therefore no checksums of existing data.

`down` may remove only what the marker or a row's version attributes to `up`, or what running `up` again brings back.
"""

import asyncio
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import pairwise

from psycopg import sql

from rescind import Restoration
from rescind.evidence import Conflict
from rescind.tools.postgres._footprint import UnexpectedChange, find_unexpected_changes
from rescind.tools.postgres._introspection import hash_table_rows, read_table_definitions
from rescind.tools.postgres._later_writes import (
    find_filled_columns,
    find_irreversible_changes,
    require_comparable,
    require_no_later_writes,
)
from rescind.tools.postgres._logical_schema import SchemaChanges, describe_unrestored_objects
from rescind.tools.postgres._migration_file import Script
from rescind.tools.postgres._migration_models import Migrate, Migration, MigrationWrites, Touched
from rescind.tools.postgres._observer import Observer, Snapshot
from rescind.tools.postgres._schema_snapshot import read_old_digests
from rescind.tools.postgres._table_content import read_table, use_canonical_settings
from rescind.tools.postgres._table_diff import WHOLE_ROWS, TableDiff, diff_tables
from rescind.tools.postgres._transaction import Cursor, fetch_one
from rescind.tools.postgres._undo_migration import grade_restoration

# A new column with a volatile default, such as `gen_random_uuid()`, rewrites each row in the migration's transaction.
# A stable one, such as `now()`, rewrites nothing, and PostgreSQL keeps the existing rows' value in `attmissingval`.
# The column's own `xmin` must match too, because a restore of the data alone gives the marker and all rows one `xmin`.
_HAS_ONLY_OWN_VALUES = sql.SQL("""
SELECT a.xmin::text = {xmin} AND NOT EXISTS (
  SELECT FROM ONLY {table} AS t
  WHERE t.xmin::text <> {xmin} AND ARRAY[t.{column}]::text IS DISTINCT FROM a.attmissingval::text)
FROM pg_attribute AS a WHERE attrelid = {oid} AND attnum = {number}
""")


@dataclass(frozen=True, slots=True)
class OldMigrationUndo:
    """The undo of a migration whose marker records no trial.

    Attributes:
        transaction_id: The `xmin` of the marker, and so of the rows that `up` wrote and no client changed since.
    """

    request: Migrate
    up: Script
    down: Script
    migration: Migration
    transaction_id: str

    @property
    def _own(self) -> MigrationWrites:
        return self.migration.own or MigrationWrites()

    async def run(self, observer: Observer) -> Restoration:
        """Run `down`. Raise `Conflict`, which rolls it back, if it would destroy data that `up` did not write."""
        cursor = observer.cursor
        migration = self.migration
        if migration.own is None:
            inferred = migration.model_copy(update={"own": await self._infer_writes(observer)})
            return await replace(self, migration=inferred).run(observer)
        defaults = await self._read_added_defaults(observer)
        require_no_later_writes(self.request, await find_filled_columns(observer, defaults))
        current = await observer.lock_and_read()
        for oid, recorded in migration.touched.items():
            await self._require_table_unchanged(cursor, oid, recorded)
        changes = self._select_unaltered(await read_old_digests(cursor, migration.changes or ()))
        undone = await self._run_down(observer, current, defaults)
        residue = (
            describe_unrestored_objects(changes, await read_old_digests(cursor, changes))
            + migration.different
        )
        residue += [f"permanently lost: {entry}" for entry in migration.lost]
        if migration.changes is None:
            created = [
                oid for oid, entry in migration.touched.items() if entry.made and oid in undone.relations
            ]
            residue += [f"the table {undone.relations[oid].name} still exists" for oid in created]
        return grade_restoration(
            self.request, residue, ["the data, of which an earlier release kept no checksums"], []
        )

    async def _infer_writes(self, observer: Observer) -> MigrationWrites:
        """Infer the writes that were not recorded. If `up` only adds, whatever has the marker's `xmin` is new."""
        writes = MigrationWrites()
        shapes = [statement.shape for statement in self.up]
        if all(re.match(r"(CREATE|INSERT) (?!.*\bUPDATE\b)", shape) for shape in shapes):
            writes.rows.update(dict.fromkeys(observer.targets, sys.maxsize))
        if _only_adds_objects(self.up):
            query = "SELECT attrelid::bigint, attnum FROM pg_attribute WHERE xmin::text = %s AND attnum > 0"
            await observer.cursor.execute(query, (self.transaction_id,))
            for oid, number in await observer.cursor.fetchall():
                writes.values.setdefault(oid, {})[number] = 0
        return writes

    async def _run_down(
        self, observer: Observer, current: Snapshot, defaults: dict[str, dict[str, list[int]]]
    ) -> Snapshot:
        own_before = await self._count_own_rows(observer.cursor, current)
        generated = await self._find_own_generated_columns(observer.cursor, current)
        undone = await observer.run(self.down, current)
        own_after = await self._count_own_rows(observer.cursor, undone)
        created = {oid for oid, entry in self.migration.touched.items() if entry.made}
        diffs = await asyncio.to_thread(diff_tables, current.tables, undone.tables, follow_renames=True)
        diffs = [diff for diff in diffs if diff.source.relation.oid not in created]
        require_comparable(
            self.request,
            [
                diff.source.name
                for diff in diffs
                if not diff.is_compared and diff.may_change_values(defaults.get(diff.source.name, {}))
            ],
        )
        own_deleted = {oid: count - own_after.get(oid, 0) for oid, count in own_before.items()}
        changes = await asyncio.to_thread(find_unexpected_changes, diffs, {})
        changes = [change for change in changes if not _deletes_only_own_rows(change, own_deleted)]
        changes = [change for change in changes if not _drops_one_of(change, generated)]
        changes += [change for diff in diffs for change in self._find_dropped_originals(diff)]
        if lost := await find_irreversible_changes(observer, self.up, (current, undone), changes, []):
            raise Conflict(
                f"`down` of the migration {self.request.name!r} would delete data that `up` may not have written: "
                f"{', '.join(lost)}. Nothing was changed. Undo the migration manually"
            )
        return undone

    def _find_dropped_originals(self, diff: TableDiff) -> list[UnexpectedChange]:
        """Return the dropped columns that `up` did not add. Their defaults and generated values are data too."""
        added = self._own.values.get(diff.source.relation.oid, {})
        return [
            UnexpectedChange(diff, name, range(diff.source.rows), is_certain=False)
            for name, column in diff.dropped.items()
            if column.number not in added and diff.is_compared and set(column.values) - {diff.source.null}
        ]

    async def _read_added_defaults(self, observer: Observer) -> dict[str, dict[str, list[int]]]:
        """Return the hashed defaults of the columns that `up` added to large tables and left empty."""
        defaults: dict[str, dict[str, list[int]]] = {}
        for oid in observer.skipped & self._own.values.keys():
            async with use_canonical_settings(observer.cursor):
                table = await read_table(observer.cursor, observer.relations[oid], observer.seed, 0)
            defaults[table.name] = {
                column.name: list(column.values) if column.default is None else [column.default]
                for column in table.columns
                if self._own.values[oid].get(column.number) == 0 and table.relation.is_readable
            }
        return defaults

    async def _count_own_rows(self, cursor: Cursor, snapshot: Snapshot) -> dict[int, int]:
        """Count the unedited rows that `up` inserted, unless it also updated rows, which have the same `xmin`."""
        query = sql.SQL("SELECT count(*) FROM ONLY {} WHERE xmin::text = {}")
        counts: dict[int, int] = {}
        for table in snapshot.tables:
            if table.is_scanned and (inserted := self._own.rows.get(table.relation.oid)):
                count = (
                    await fetch_one(cursor, query.format(table.relation.identifier, self.transaction_id))
                )[0]
                counts[table.relation.oid] = count if count <= inserted else 0
        return counts

    async def _find_own_generated_columns(self, cursor: Cursor, snapshot: Snapshot) -> set[tuple[int, str]]:
        """Return the added columns, by table OID and name, whose default has generated no value since `up`."""
        found: set[tuple[int, str]] = set()
        if not _only_adds_objects(self.up):  # it may have moved data into a new column
            return found
        added = set(_iter_added_names(self.up))
        for table in snapshot.tables:
            for column in table.columns:
                is_generated = column.default is None and column.name in added
                if not (table.is_scanned and is_generated):
                    continue
                query = _HAS_ONLY_OWN_VALUES.format(
                    table=table.relation.identifier,
                    oid=table.relation.oid,
                    column=sql.Identifier(column.name),
                    number=column.number,
                    xmin=self.transaction_id,
                )
                if (await fetch_one(cursor, query))[0]:
                    found.add((table.relation.oid, column.name))
        return found

    async def _require_table_unchanged(self, cursor: Cursor, oid: int, recorded: Touched) -> None:
        definition = recorded.definition
        is_unchanged = (await read_table_definitions(cursor, oid, definition.digest)).get(oid) == definition
        if is_unchanged and recorded.rows is not None:
            table = sql.Identifier(definition.schema_name, definition.table)
            await cursor.execute(sql.SQL("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE").format(table))
            is_unchanged = await hash_table_rows(cursor, definition, whole_row=False) == recorded.rows
        if not is_unchanged:
            raise self._make_conflict(definition.name)

    def _select_unaltered(self, digests: dict[str, str]) -> SchemaChanges:
        """Return the objects that are as `up` left them. Tables can differ here only in privileges and comments."""
        changes = self.migration.changes or {}
        for name, change in changes.items():
            if digests.get(name) != change.after and not name.startswith("the table "):
                raise self._make_conflict(name)
        return {name: change for name, change in changes.items() if digests.get(name) == change.after}

    def _make_conflict(self, name: str) -> Conflict:
        return Conflict(
            f"{name} in {self.request.database!r} was changed after the migration {self.request.name!r}; `down` was "
            "not run. Revert that and retry, or undo the migration manually"
        )


def _only_adds_objects(up: Script) -> bool:
    pattern = r"(CREATE|ALTER TABLE) (?!.*\b(ALTER|RENAME|PRIMARY KEY \())"
    return all(re.match(pattern, statement.shape) for statement in up)


def _iter_added_names(up: Script) -> Iterator[str]:
    """Yield the name after each `ADD` or `ADD COLUMN`. A column after `IF NOT EXISTS` may be older than `up`."""
    for statement in up:
        tokens = [token for token in statement.tokens if token.text.upper() != "COLUMN"]
        for keyword, name in pairwise(tokens):
            if keyword.text.upper() == "ADD":
                yield name.text[1:-1].replace('""', '"') if name.kind == "identifier" else name.text.lower()


def _drops_one_of(change: UnexpectedChange, columns: set[tuple[int, str]]) -> bool:
    is_dropped = change.column in change.diff.dropped
    return is_dropped and (change.diff.source.relation.oid, change.column) in columns


def _deletes_only_own_rows(change: UnexpectedChange, own_deleted: dict[int, int]) -> bool:
    old = change.diff.source.relation
    new = change.diff.target.relation if change.diff.target else None
    # An update or rewrite also gives rows a new `xmin`, so they would count as deleted.
    only_deletes = new is not None and (new.filenode, new.writes[:2]) == (old.filenode, old.writes[:2])
    return only_deletes and change.column == WHOLE_ROWS and len(change.rows) == own_deleted.get(old.oid)
