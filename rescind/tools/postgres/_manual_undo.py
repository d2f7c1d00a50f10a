"""Recognizes a migration that was undone by hand. Its marker stays, so only the schema and the data can show that."""

import asyncio

from rescind import Grade, Restoration
from rescind.tools.postgres._footprint import find_present, record_footprints
from rescind.tools.postgres._identity import read_identity
from rescind.tools.postgres._logical_schema import describe_unrestored_objects, get_digest
from rescind.tools.postgres._migration_models import Migration, Trial
from rescind.tools.postgres._observer import Scope, Snapshot
from rescind.tools.postgres._table_content import Table, get_max_rows
from rescind.tools.postgres._table_diff import WHOLE_ROWS, TableDiff
from rescind.tools.postgres._transaction import Cursor

_REVERTED = "the migration was already reverted, so `down` was not run"


def build_scope(migration: Migration, trial: Trial) -> Scope:
    """Return what to read in order to compare the database with its states before and after `up`."""
    changes = (migration.changes or {}).values()
    digests = {*trial.down_objects.values(), *(c.before for c in changes), *(c.after for c in changes)}
    return Scope(
        max_rows=max(trial.max_rows, get_max_rows()),
        names={*trial.checksums_before, *trial.checksums_after, *trial.initial_values, *trial.sequences},
        scanned={*trial.checksums_before, *trial.checksums_after},
        digests=set(filter(None, digests)),
    )


async def find_manual_undo(
    cursor: Cursor, migration: Migration, trial: Trial, current: Snapshot, *, has_seed: bool = True
) -> Restoration | None:
    """Grade the present state if it shows that the work of `up` is gone, and otherwise return None.

    Without `has_seed`, the snapshot's hashes of values cannot be compared with the trial's.
    """
    changes = migration.changes or {}
    objects = [name for name in changes if name in trial.down_objects or not trial.ran_down]
    has_same_oids = trial.system == await read_identity(cursor)
    if migration.overwritten or _may_be_renamed(migration, trial, current, has_same_oids=has_same_oids):
        return None
    if has_same_oids and _is_dropped(migration, trial, current):
        return Restoration.nothing("the migration's tables no longer exist, so `down` was not run")
    if any(get_digest(current.schema, name) != changes[name].before for name in objects):
        return None
    unequal = await asyncio.to_thread(
        _find_unrestored_tables, trial, current, has_objects=bool(objects), has_seed=has_seed
    )
    if unequal is None:
        return None
    residue = describe_unrestored_objects(changes, current.digests) + migration.different
    residue += [f"permanently lost: {entry}" for entry in migration.lost if trial.ran_down or unequal]
    unknown = [*unequal, *(["renamed objects"] if trial.created is None and objects else [])]
    caveat = [f"not compared with the original: {', '.join(unknown)}"] if unknown else []
    if residue:
        grade = Grade.RESIDUE
    elif unknown:
        grade = Grade.UNVERIFIED
    else:
        grade = Grade.NOTHING
    return Restoration(grade=grade, detail="; ".join([_REVERTED, *residue, *caveat]))


def doubt_equal_data(found: Restoration, migration: Migration, current: Snapshot) -> Restoration:
    """Withdraw a clean grade that rests on values alone, because the application may have written them itself."""
    if found.grade is not Grade.NOTHING or migration.changes or not current.tables:
        return found
    return Restoration.unverified("the data is as it was before the migration, so `down` was not run")


def _may_be_renamed(migration: Migration, trial: Trial, current: Snapshot, *, has_same_oids: bool) -> bool:
    """Return whether an object that `up` created may still exist under another name."""
    changes = migration.changes or {}
    touched = migration.touched
    if trial.created is None or not has_same_oids:
        # Only tables can be followed, and only if their OIDs still hold.
        is_gone = has_same_oids and touched and all(entry.made for entry in touched.values())
        is_gone = is_gone and touched.keys().isdisjoint(entry.oid for entry in current.schema.values())
        return any(change.before is None for change in changes.values()) and not is_gone
    others = {(entry.oid, entry.column) for name, entry in current.schema.items() if name not in changes}
    return not others.isdisjoint(trial.created)


def _is_dropped(migration: Migration, trial: Trial, current: Snapshot) -> bool:
    """Return whether all that `up` changed has been dropped since, and `down` has nothing to bring back."""
    tables = {*trial.tables, *migration.touched}
    return (
        bool(tables)
        and tables.isdisjoint(entry.oid for entry in current.schema.values())
        and not (current.tables or current.sequences)
        and all(
            change.after and name not in current.schema for name, change in (migration.changes or {}).items()
        )
    )


def _find_unrestored_tables(
    trial: Trial, current: Snapshot, *, has_objects: bool, has_seed: bool
) -> list[str] | None:
    """Return the tables that have changed for other reasons, or None if the data may still be as `up` left it."""
    checksums = current.compute_checksums()
    tables = {table.name: table for table in current.tables}
    unequal = [name for name, checksum in trial.checksums_before.items() if checksums.get(name) != checksum]
    # Rows that `up` added can also be gone because the application deleted them, so their absence shows no undo.
    has_evidence = has_objects or (
        trial.restored if unequal else trial.checksums_before.items() - trial.checksums_after.items()
    )
    is_restored = all(
        _has_originals(trial, tables[name], has_objects=has_objects, has_seed=has_seed)
        if name in tables
        else name not in trial.restored and WHOLE_ROWS not in trial.removed.get(name, ())
        for name in unequal
    )
    return unequal if has_evidence and is_restored else None


def _has_originals(trial: Trial, table: Table, *, has_objects: bool, has_seed: bool) -> bool:
    """Return whether the table holds nothing that `up` wrote, and what `down` would write.

    If the schema shows the undo, the application may have edited some of the restored values since.
    """
    names = {WHOLE_ROWS, *(column.name for column in table.columns)}
    removed = {name: each for name, each in trial.removed.get(table.name, {}).items() if name in names}
    restored = (trial.restored_sample or trial.restored).get(table.name, {})
    if not (has_seed and table.is_scanned and any(column.is_key for column in table.columns)):
        return not (removed or restored)
    return all(
        (each.entries or name in restored.keys() - {WHOLE_ROWS})
        and not any(find_present(table, name, each, by_key=name == WHOLE_ROWS))
        for name, each in removed.items()
    ) and all(
        each.entries and (any if has_objects else all)(find_present(table, name, each))
        for name, each in restored.items()
    )


def is_restored_twice(migration: Migration, trial: Trial, diff: TableDiff) -> bool:
    """Return whether `down` has overwritten, or added again, data that was already as it restored it in the trial."""
    table = diff.source
    target = diff.target
    originals = (trial.restored_sample or trial.restored).get(table.name)
    if not (
        originals and target and diff.is_compared
    ) or table.compute_checksum() == trial.checksums_after.get(table.name):
        return False
    # Rows that the trial left behind, such as those of an audit trigger, are not originals.
    has_new_rows = target.rows + len(diff.missing.get(WHOLE_ROWS, ())) > table.rows and not any(
        entry.endswith(f" remain in {table.name}") for entry in migration.different
    )
    for column, original in originals.items():
        before = find_present(table, column, original)
        after = find_present(target, column, original)
        is_overwritten = any(was and not stays for was, stays in zip(before, after, strict=True))
        if is_overwritten or (column == WHOLE_ROWS and has_new_rows and before and all(before)):
            return True
    # A marker without `restored_sample` has only the checksum of a large footprint.
    overwritten = record_footprints([diff]).get(table.name, {})
    return any(overwritten.get(column) == original for column, original in originals.items())
