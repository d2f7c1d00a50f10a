"""Detects data that other clients wrote after a migration, so that `down` does not destroy it."""

import asyncio

import psycopg
from psycopg import errors

from rescind.evidence import Conflict
from rescind.tools.postgres._footprint import UnexpectedChange
from rescind.tools.postgres._migration_file import Script
from rescind.tools.postgres._migration_models import Migrate
from rescind.tools.postgres._observer import Observer, Snapshot
from rescind.tools.postgres._table_content import MAX_ROWS_VARIABLE, has_other_values
from rescind.tools.postgres._table_diff import WHOLE_ROWS, TableDiff, describe_data, diff_tables


def require_no_later_writes(request: Migrate, findings: list[str]) -> None:
    """Raise `Conflict`, which rolls `down` back, if there are findings."""
    if findings:
        raise Conflict(
            f"`down` of the migration {request.name!r} would delete data written to {request.database!r} after the "
            f"migration: {', '.join(findings)}. Nothing was changed. Save and remove that data and retry, or undo the "
            "migration manually"
        )


def require_comparable(request: Migrate, tables: list[str]) -> None:
    """Raise `Conflict` if `down` changes tables that were neither compared nor approved without comparison."""
    if tables:
        raise Conflict(
            f"`down` of the migration {request.name!r} would change data in {', '.join(tables)}, which cannot be "
            f"checked for later writes. Nothing was changed. Raise {MAX_ROWS_VARIABLE} or let the role read all rows, "
            "and retry; or undo the migration manually"
        )


async def find_filled_columns(
    observer: Observer, initial_values: dict[str, dict[str, list[int]]]
) -> list[str]:
    """Describe the added columns of large tables that now hold data. Call it before any lock is taken."""
    findings: list[str] = []
    for table in (observer.relations[oid] for oid in sorted(observer.skipped)):
        for column, hashes in initial_values.get(table.name, {}).items():
            try:
                if table.is_readable and await has_other_values(
                    observer.cursor, table, column, observer.seed, hashes
                ):
                    findings.append(f"values in the column {column} of {table.name}")
            except errors.UndefinedColumn:
                continue  # the schema check reports it
    return findings


async def find_irreversible_changes(
    observer: Observer,
    up: Script,
    snapshots: tuple[Snapshot, Snapshot],
    removed: list[UnexpectedChange],
    added: list[UnexpectedChange],
) -> list[str]:
    """Describe the changes between the snapshots around `down` that running `up` again does not reverse.

    If `up` brings a value back, `down` has converted or moved it and nothing is lost.
    """
    if not (removed or added):
        return []
    current, undone = snapshots
    try:
        redone = await observer.run_and_roll_back(up, undone)
    except psycopg.DatabaseError as error:
        is_transient = isinstance(error, psycopg.OperationalError)
        if is_transient and not isinstance(error, errors.ObjectInUse | errors.UnsafeNewEnumValueUsage):
            raise
    else:
        diffs = await asyncio.to_thread(diff_tables, current.tables, redone.tables, follow_renames=False)
        by_name = {diff.source.name: diff for diff in diffs}
        removed = [
            change for change in removed if not _is_reproduced(change, by_name[change.diff.source.name])
        ]
        same_size = {
            diff.source.name for diff in diffs if diff.target and diff.target.rows == diff.source.rows
        }
        added = [
            change for change in added if change.diff.target and change.diff.target.name not in same_size
        ]
    return describe_changes(removed) + [f"deletions from {change.diff.source.name}" for change in added]


def describe_changes(changes: list[UnexpectedChange]) -> list[str]:
    """Name the rows and columns that the changes affect."""
    return [
        (f"{len(change.rows)} " if change.is_certain else "")
        + describe_data(change.diff.source, change.column)
        for change in {(change.diff.source.name, change.column): change for change in changes}.values()
    ]


def _is_reproduced(change: UnexpectedChange, diff: TableDiff) -> bool:
    columns = {*diff.missing, *diff.dropped} if change.column == WHOLE_ROWS else {WHOLE_ROWS, change.column}
    missing = {row for column in columns for row in diff.missing.get(column, ())}
    return diff.is_compared and columns.isdisjoint(diff.dropped) and missing.isdisjoint(change.rows)
