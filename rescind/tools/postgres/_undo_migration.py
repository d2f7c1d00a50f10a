"""Runs a migration's `down`, compares what it did with its trial, and grades the result. The trial does this too."""

import asyncio
from dataclasses import dataclass

from psycopg import errors

from rescind import Grade, Restoration
from rescind.evidence import Conflict
from rescind.tools.postgres._footprint import (
    Footprints,
    count_recorded,
    find_unexpected_changes,
    has_surviving_rows,
    record_footprints,
)
from rescind.tools.postgres._introspection import hash_table_rows
from rescind.tools.postgres._later_writes import (
    describe_changes,
    find_filled_columns,
    find_irreversible_changes,
    require_comparable,
    require_no_later_writes,
)
from rescind.tools.postgres._logical_schema import describe_unrestored_objects, get_digest
from rescind.tools.postgres._manual_undo import (
    build_scope,
    doubt_equal_data,
    find_manual_undo,
    is_restored_twice,
)
from rescind.tools.postgres._migration_file import Script
from rescind.tools.postgres._migration_models import Migrate, Migration, Touched, Trial
from rescind.tools.postgres._observer import Observer, Scope, Snapshot, observe, select_skipped
from rescind.tools.postgres._relations import Relation, Relations
from rescind.tools.postgres._session import apply_settings, defer_constraints
from rescind.tools.postgres._table_diff import WHOLE_ROWS, TableDiff, diff_tables
from rescind.tools.postgres._transaction import Cursor


@dataclass(frozen=True, slots=True)
class _DownEffect:
    """The snapshots around `down`, what it removed from the first, and what it wrote to the second."""

    current: Snapshot
    undone: Snapshot
    removed: list[TableDiff]
    written: list[TableDiff]
    restored: Footprints


def _compute_effect(current: Snapshot, undone: Snapshot) -> _DownEffect:
    removed = diff_tables(current.tables, undone.tables, follow_renames=True)
    written = diff_tables(undone.tables, current.tables, follow_renames=True)
    return _DownEffect(current, undone, removed, written, record_footprints(written))


@dataclass(frozen=True, slots=True)
class MigrationUndo:
    """The undo of a migration whose marker records its trial.

    Attributes:
        secret: Seeds the hashes of values.
    """

    request: Migrate
    up: Script
    down: Script
    migration: Migration
    trial: Trial
    secret: str

    @property
    def is_needed(self) -> bool:
        """False if `up` changed nothing, so that `down` would only change what was there before."""
        return not (self.trial.is_no_op and self.trial.down_objects and not self.migration.lost)

    @property
    def _scope(self) -> Scope:
        return build_scope(self.migration, self.trial)

    async def run(self, cursor: Cursor) -> Restoration:
        """Run `down` as the trial did. Raise `Conflict`, which rolls it back, if it would destroy later work."""
        await apply_settings(cursor, self.trial.settings)
        await defer_constraints(cursor)
        return await observe(
            cursor, self._run_down, secret=self.secret, script=self.up + self.down, scope=self._scope
        )

    async def rehearse(self, observer: Observer, applied: Snapshot, undone: Snapshot) -> None:
        """Raise the `Conflict` that an undo would raise immediately after `up`, and change nothing.

        If the undo would scan the same tables, the trial's snapshots are the ones that it would take. Using them keeps
        the tables locked for a shorter time.
        """
        skipped = await select_skipped(observer.cursor, [t.relation for t in applied.tables], self._scope)
        unscanned = {table.relation.oid for table in applied.tables if not table.is_scanned}
        empty = {table.relation.oid for table in applied.tables if table.is_scanned and not table.rows}
        if skipped - empty != unscanned:
            async with observer.cursor.connection.transaction(force_rollback=True):
                await self.run(observer.cursor)
            return
        unedited = {table.name for table, _ in self._list_large_created_tables(applied.relations, skipped)}
        await self._check_and_grade(observer, applied, undone, unedited)

    async def _run_down(self, observer: Observer) -> Restoration:
        require_no_later_writes(self.request, await find_filled_columns(observer, self.trial.initial_values))
        unedited = await self._check_large_created_tables(observer)
        current = await observer.lock_and_read()
        manual = await find_manual_undo(observer.cursor, self.migration, self.trial, current)
        if manual and manual.grade is Grade.NOTHING:
            if not (
                current.sequences and (observer.setval_targets or "RESTART" in self.request.down.upper())
            ):
                return doubt_equal_data(manual, self.migration, current)
            manual = Restoration.unverified(
                f"{manual.detail}; its sequences were not compared with the original"
            )
        # `down` may still be due for later rows or a sequence. It counts only if it passes every check.
        changes = self.migration.changes or {}
        try:
            self._require_unaltered(
                [name for name, change in changes.items() if get_digest(current.schema, name) != change.after]
            )
            async with observer.cursor.connection.transaction():
                undone = await observer.run(self.down, current)
                return await self._check_and_grade(observer, current, undone, unedited)
        except Conflict, errors.IntegrityError, errors.DataError:
            if manual is None:
                raise
            return manual

    async def _check_and_grade(
        self, observer: Observer, current: Snapshot, undone: Snapshot, unedited: set[str]
    ) -> Restoration:
        """Apply every check of what `down` did. The checks before `down` can only find the work of other clients."""
        expected = {name: change.after for name, change in (self.migration.changes or {}).items()}
        expected |= self.trial.down_objects
        self._require_unaltered(
            [name for name, change in undone.changes.items() if change.before != expected.get(name)]
        )
        effect = await asyncio.to_thread(_compute_effect, current, undone)
        await asyncio.to_thread(self._require_not_restored, effect)
        unscanned = [
            diff for diff in effect.removed if not diff.is_compared and diff.source.name not in unedited
        ]
        require_comparable(
            self.request, [diff.source.name for diff in unscanned if not self._is_allowed(diff)]
        )
        require_no_later_writes(self.request, await self._find_destroyed_data(observer, effect))
        self._require_originals_kept(undone)
        return await asyncio.to_thread(self._grade, effect)

    def _require_unaltered(self, objects: list[str]) -> None:
        if objects:
            raise Conflict(
                f"objects in {self.request.database!r} were created, altered or dropped after the migration "
                f"{self.request.name!r}: {', '.join(objects)}. Nothing was changed. Revert that and retry, or undo "
                "the migration manually"
            )

    def _require_not_restored(self, effect: _DownEffect) -> None:
        if tables := [
            diff.source.name for diff in effect.removed if is_restored_twice(self.migration, self.trial, diff)
        ]:
            raise Conflict(
                f"some data in {', '.join(tables)} is already as it was before the migration {self.request.name!r}, "
                "and `down` would change it again. Nothing was changed. Do not run `down`: restore any other rows "
                "manually, and resolve the step"
            )

    def _require_originals_kept(self, undone: Snapshot) -> None:
        """Raise `Conflict` if `down` drops, without approval, an empty table or column that `up` found in place."""
        if self.migration.lost or self.trial.unchecked or self.request.restores == "residue":
            return
        dropped = [
            name
            for name, change in undone.changes.items()
            if change.after is None
            and name not in (self.migration.changes or {})
            and name.startswith("the table column ")
        ]
        if dropped:
            raise Conflict(
                f"`down` of the migration {self.request.name!r} would drop {', '.join(dropped)}, which `up` did not "
                "create. Nothing was changed. Undo the migration manually"
            )

    async def _check_large_created_tables(self, observer: Observer) -> set[str]:
        """Return the large tables that `up` created and that still have the same rows. Takes no lock."""
        return {
            table.name
            for table, entry in self._list_large_created_tables(observer.relations, observer.skipped)
            if await hash_table_rows(observer.cursor, entry.definition) == entry.rows
        }

    def _list_large_created_tables(
        self, relations: Relations, skipped: set[int]
    ) -> list[tuple[Relation, Touched]]:
        created = {entry.definition.name: entry for entry in self.migration.touched.values() if entry.rows}
        return [
            (table, entry)
            for table in relations.values()
            if (entry := created.get(f"{table.schema}.{table.bare_name}"))
            and table.is_readable
            and (table.oid in skipped or table.name not in self.trial.checksums_after)
        ]

    def _is_allowed(self, diff: TableDiff) -> bool:
        """Return whether `down` may do this to a table that was not scanned."""
        name = diff.source.name
        if name in self.trial.unchecked:
            return diff.count_deleted() <= self.trial.unchecked[name]
        checked_columns = self.trial.initial_values.get(name, {}) if diff.source.relation.is_readable else {}
        return not diff.may_change_values(checked_columns)

    async def _find_destroyed_data(self, observer: Observer, effect: _DownEffect) -> list[str]:
        removed = await asyncio.to_thread(find_unexpected_changes, effect.removed, self.trial.removed)
        written = await asyncio.to_thread(find_unexpected_changes, effect.written, self.trial.restored)
        # Rows that `down` also added in the trial, such as those of an audit trigger, differ in their IDs and times.
        added = [
            change
            for change in written
            if change.column == WHOLE_ROWS
            and change.diff.target
            and len(change.diff.missing[WHOLE_ROWS])
            > count_recorded(self.trial.restored, change.diff.source.name, WHOLE_ROWS)
        ]
        has_footprints = all(
            change.is_certain and change.diff.source.name in self.trial.checksums_after for change in removed
        )
        if has_footprints and not effect.restored:
            return describe_changes(removed)  # `down` wrote nothing, so it cannot have moved the data
        return await find_irreversible_changes(
            observer, self.up, (effect.current, effect.undone), removed, added
        )

    def _grade(self, effect: _DownEffect) -> Restoration:
        migration = self.migration
        trial = self.trial
        undone = effect.undone
        checksums = undone.compute_checksums()
        unequal = {
            name for name, checksum in trial.checksums_before.items() if checksums.get(name) != checksum
        }
        residue = describe_unrestored_objects(undone.changes | (migration.changes or {}), undone.digests)
        residue += migration.different + self._check_sequences(effect, unequal)
        residue += [f"permanently lost: {entry}" for entry in migration.lost if trial.ran_down or unequal]
        residue += [
            f"rows that the migration added remain in {diff.source.name}"
            for diff in effect.removed
            if has_surviving_rows(diff, trial.removed)
        ]
        if unequal and not residue and effect.current.compute_checksums() == trial.checksums_after:
            self._require_repeatable(unequal & checksums.keys())
        harmless = trial.harmless + [
            f"the columns of {table.name} are in a different order"
            for table in undone.tables
            if (order := trial.column_order.get(table.name))
            and order != [column.name for column in table.columns if column.name in order]
        ]
        uncompared = {*migration.overwritten, *self._list_uncompared(effect, unequal)}
        return grade_restoration(self.request, residue, sorted(uncompared), harmless)

    def _require_repeatable(self, unequal: set[str]) -> None:
        if unequal:
            raise Conflict(
                f"`down` of the migration {self.request.name!r} does not restore {', '.join(sorted(unequal))} now. "
                "Nothing was changed. Check the data that `down` reads and retry, or undo the migration manually"
            )

    def _check_sequences(self, effect: _DownEffect, unequal: set[str]) -> list[str]:
        """Describe the sequences that `down` set back over later values. Raise `Conflict` if rows may hold those."""
        current = effect.current
        findings = list[str]()
        for sequence in current.relations.values():
            name = sequence.name
            table = current.relations.get(sequence.parent or 0)
            value = current.sequences.get(name)
            if (
                value is None
                or value == self.trial.sequences.get(name)
                or effect.undone.sequences.get(name, value) >= value
            ):
                continue
            if table is None or table.name in unequal or table.name not in self.trial.checksums_before:
                require_no_later_writes(self.request, [f"the position of the sequence {name}"])
            findings.append(f"the sequence {name} was set back")
        return findings

    def _list_uncompared(self, effect: _DownEffect, unequal: set[str]) -> list[str]:
        """Return the tables that neither equal the original nor changed exactly as they did in the trial."""
        names = [
            diff.source.name for diff in effect.removed if not diff.is_compared and diff.may_change_values()
        ]
        for diff in effect.removed:
            name = diff.source.name
            if diff.target and (diff.target.name in unequal or name not in self.trial.checksums_after):
                deleted = record_footprints([diff]).get(name, {}).get(WHOLE_ROWS)
                names += [name] if deleted != self.trial.removed.get(name, {}).get(WHOLE_ROWS) else []
        suspect = unequal | (effect.restored.keys() - self.trial.checksums_before.keys())
        return names + [
            name for name in suspect if effect.restored.get(name) != self.trial.restored.get(name)
        ]


def grade_restoration(
    request: Migrate, residue: list[str], uncompared: list[str], harmless: list[str]
) -> Restoration:
    """Grade an undo from its findings, but never better than the request declared."""
    caveat = [f"not compared with the original: {', '.join(uncompared)}"] if uncompared else []
    if residue:
        return Restoration.residue("; ".join(residue + caveat))
    if request.restores == "residue" and not caveat:
        return Restoration.residue(request.difference)
    if caveat:
        declared = [request.difference] if request.restores == "residue" else []
        return Restoration.unverified("; ".join(caveat + declared))
    if harmless or request.restores == "equivalent":
        return Restoration.equivalent("; ".join(harmless) or request.difference)
    return Restoration.exact()
