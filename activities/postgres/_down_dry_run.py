"""Runs a migration's `down` right after `up`, in a savepoint, to find what it fails to restore."""

from __future__ import annotations

from dataclasses import dataclass

from psycopg import errors

from activities.postgres._introspection import changed_here
from activities.postgres._later_writes import Own, own
from activities.postgres._schema_snapshot import Change, Thing, changes, differences, things
from activities.postgres._sequences import Values, hold_sequences, values
from activities.postgres._sql import within_limits
from activities.postgres._transaction import Cursor
from activities.postgres._write_stats import Written, left, lost, uncompared, written


@dataclass(frozen=True, slots=True)
class Before:
    """The schema objects, write statistics and sequence values before `up`."""

    things: dict[str, Thing]
    written: Written
    sequences: Values


@dataclass(frozen=True, slots=True)
class Found:
    """The schema changes made by `up`, and descriptions of what `down` did not restore.

    Attributes:
        changes: Objects that `up` created, altered or dropped, by display name.
        lost: Data that was lost.
        different: Objects and rows that remain, are missing or differ.
        uncompared: Overwritten data that may or may not have been restored.
        own_writes: Data that `up` added to existing tables.
    """

    changes: dict[str, Change]
    lost: list[str]
    different: list[str]
    uncompared: list[str]
    own: Own


async def run(cursor: Cursor, text: str) -> None:
    """Execute an SQL script. It is passed as bytes so that psycopg does not look for placeholders."""
    await cursor.execute(within_limits(text).encode())


async def look(cursor: Cursor, up: str, down: str) -> Before:
    """Capture the state before `up`, and make both scripts' sequence changes transactional."""
    sequences = await hold_sequences(cursor, f"{up} {down}")
    return Before(await things(cursor), await written(cursor), sequences)


async def tried(cursor: Cursor, down: str, before: Before) -> Found:
    """Run `down`, compare the result with the baseline and roll back. Raise `psycopg.Error` if `down` fails."""
    up_changes = changes(before.things, await things(cursor), await changed_here(cursor))
    after_up = await written(cursor, before.written)
    try:
        async with cursor.connection.transaction(force_rollback=True):
            await hold_sequences(cursor, down)
            await run(cursor, down)
            objects, after_down = await things(cursor), await written(cursor, before.written)
            net_changes = changes(before.things, objects, after_down.changed)
            different = differences(
                {
                    name: entry
                    for name, entry in net_changes.items()
                    if name in up_changes or name.startswith("the table ")
                },
                objects,
            )
            positions = await values(cursor, before.sequences)
    except (errors.ObjectInUse, errors.UnsafeNewEnumValueUsage):
        # PostgreSQL cannot run this `down` in the same transaction as `up`, so nothing counts as restored.
        tables = [entry.shown for entry in before.written.tables.values() if entry.has_old_rows]
        return Found(
            up_changes,
            lost(before.written, after_up, after_up),
            [],
            sorted(tables) or ["`down` was not tested"],
            Own(),
        )
    different += left(before.written, after_up, after_down)
    different += [
        f"the sequence {'.'.join(name)} was reset to {last}"
        for name, (last, is_called) in positions.items()
        if (last, is_called) < before.sequences[name]
    ]
    return Found(
        up_changes,
        lost(before.written, after_up, after_down),
        different,
        uncompared(before.written, after_up, after_down),
        await own(cursor, before.written, after_up, after_down),
    )
