"""Runs a migration's `down` right after `up`, in a savepoint, to find what it fails to restore."""

from __future__ import annotations

from dataclasses import dataclass

from psycopg import errors

from rescind.tools.postgres._introspection import read_created_or_altered_oids
from rescind.tools.postgres._later_writes import MigrationWrites, count_migration_writes
from rescind.tools.postgres._schema_snapshot import (
    SchemaChange,
    SchemaObject,
    describe_unrestored_objects,
    diff_schema_objects,
    read_schema_objects,
)
from rescind.tools.postgres._sequences import SequenceValues, make_setval_transactional, read_sequence_values
from rescind.tools.postgres._statement_parser import strip_timeout_settings
from rescind.tools.postgres._transaction import Cursor
from rescind.tools.postgres._write_stats import (
    WriteStats,
    describe_leftover_writes,
    describe_lost_data,
    describe_unverified_writes,
    read_write_stats,
)


@dataclass(frozen=True, slots=True)
class DatabaseBaseline:
    """The schema objects, write statistics and sequence values before `up`."""

    objects: dict[str, SchemaObject]
    write_stats: WriteStats
    sequences: SequenceValues


@dataclass(frozen=True, slots=True)
class DryRunResult:
    """The schema changes made by `up`, and descriptions of what `down` did not restore.

    Attributes:
        changes: Objects that `up` created, altered or dropped, by display name.
        lost: Data that was lost.
        different: Objects and rows that remain, are missing or differ.
        uncompared: Overwritten data that may or may not have been restored.
        own_writes: Data that `up` added to existing tables.
    """

    changes: dict[str, SchemaChange]
    lost: list[str]
    different: list[str]
    uncompared: list[str]
    own_writes: MigrationWrites


async def execute_script(cursor: Cursor, text: str) -> None:
    """Execute an SQL script. It is passed as bytes so that psycopg does not look for placeholders."""
    await cursor.execute(strip_timeout_settings(text).encode())


async def capture_baseline(cursor: Cursor, up: str, down: str) -> DatabaseBaseline:
    """Capture the state before `up`, and make both scripts' sequence changes transactional."""
    sequences = await make_setval_transactional(cursor, f"{up} {down}")
    return DatabaseBaseline(await read_schema_objects(cursor), await read_write_stats(cursor), sequences)


async def dry_run_down(cursor: Cursor, down: str, before: DatabaseBaseline) -> DryRunResult:
    """Run `down`, compare the result with the baseline and roll back. Raise `psycopg.Error` if `down` fails."""
    up_changes = diff_schema_objects(
        before.objects, await read_schema_objects(cursor), await read_created_or_altered_oids(cursor)
    )
    after_up = await read_write_stats(cursor, before.write_stats)
    try:
        async with cursor.connection.transaction(force_rollback=True):
            await make_setval_transactional(cursor, down)
            await execute_script(cursor, down)
            objects, after_down = (
                await read_schema_objects(cursor),
                await read_write_stats(cursor, before.write_stats),
            )
            net_changes = diff_schema_objects(before.objects, objects, after_down.changed)
            different = describe_unrestored_objects(
                {
                    name: entry
                    for name, entry in net_changes.items()
                    if name in up_changes or name.startswith("the table ")
                },
                objects,
            )
            positions = await read_sequence_values(cursor, before.sequences)
    except (errors.ObjectInUse, errors.UnsafeNewEnumValueUsage):
        # PostgreSQL cannot run this `down` in the same transaction as `up`, so nothing counts as restored.
        tables = [entry.display_name for entry in before.write_stats.tables.values() if entry.has_old_rows]
        return DryRunResult(
            up_changes,
            describe_lost_data(before.write_stats, after_up, after_up),
            [],
            sorted(tables) or ["`down` was not tested"],
            MigrationWrites(),
        )
    different += describe_leftover_writes(before.write_stats, after_up, after_down)
    different += [
        f"the sequence {'.'.join(name)} was reset to {last}"
        for name, (last, is_called) in positions.items()
        if (last, is_called) < before.sequences[name]
    ]
    return DryRunResult(
        up_changes,
        describe_lost_data(before.write_stats, after_up, after_down),
        different,
        describe_unverified_writes(before.write_stats, after_up, after_down),
        await count_migration_writes(cursor, before.write_stats, after_up, after_down),
    )
