"""`down` of a migration, tried right after `up` and taken back again: what is different after both."""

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
    """A database before `up`: what is defined in it, what its tables hold, and the sequences that are set."""

    things: dict[str, Thing]
    written: Written
    sequences: Values


@dataclass(frozen=True, slots=True)
class Found:
    """What `up` did to definitions, and in words what is not as before once `down` has run.

    Attributes:
        changes: All that `up` made, changed or dropped, by what people call that.
        lost: Data that is gone.
        different: What is left, gone or another one.
        uncompared: What was written over, and may be as before or not.
        own: What `up` has put into tables that were there.
    """

    changes: dict[str, Change]
    lost: list[str]
    different: list[str]
    uncompared: list[str]
    own: Own


async def run(cursor: Cursor, text: str) -> None:
    """Run all statements of a text: as bytes, in which psycopg looks for no placeholders."""
    await cursor.execute(within_limits(text).encode())


async def look(cursor: Cursor, up: str, down: str) -> Before:
    """What is there before `up` is run; what both do to sequences can be taken back from now on."""
    held = await hold_sequences(cursor, f"{up} {down}")
    return Before(await things(cursor), await written(cursor), held)


async def tried(cursor: Cursor, down: str, before: Before) -> Found:
    """Run `down` after `up`, compare, and take it back.

    Raises:
        psycopg.Error: It fails.
    """
    made = changes(before.things, await things(cursor), await changed_here(cursor))
    up = await written(cursor, before.written)
    try:
        async with cursor.connection.transaction(force_rollback=True):
            await hold_sequences(cursor, down)
            await run(cursor, down)
            now, back = await things(cursor), await written(cursor, before.written)
            both = changes(before.things, now, back.changed)
            different = differences(
                {name: each for name, each in both.items() if name in made or name.startswith("the table ")},
                now,
            )
            at = await values(cursor, before.sequences)
    except (errors.ObjectInUse, errors.UnsafeNewEnumValueUsage):
        # PostgreSQL does not do that in the transaction of `up`, so nothing counts as brought back.
        tables = [each.shown for each in before.written.tables.values() if each.holds]
        return Found(
            made, lost(before.written, up, up), [], sorted(tables) or ["`down` was not tried"], Own()
        )
    different += left(before.written, up, back)
    different += [
        f"the sequence {'.'.join(name)} went back to {last}"
        for name, (last, given) in at.items()
        if (last, given) < before.sequences[name]
    ]
    return Found(
        made,
        lost(before.written, up, back),
        different,
        uncompared(before.written, up, back),
        await own(cursor, before.written, up, back),
    )
