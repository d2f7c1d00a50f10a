"""A tool that runs a migration of a PostgreSQL database, with the SQL that takes it back given beforehand."""

import time
from datetime import timedelta
from typing import Any, Literal

from psycopg import errors, sql
from pydantic import BaseModel, ConfigDict, Field
from temporalio import activity

from activities.postgres._down_dry_run import Before, Found, look, run, tried
from activities.postgres._introspection import Definition, changed_here, definitions
from activities.postgres._later_writes import Own, deleted, others
from activities.postgres._schema_snapshot import Change, Thing, differences, things
from activities.postgres._sequences import hold_sequences
from activities.postgres._sql import outside_transactions
from activities.postgres._transaction import PATIENCE, Cursor, found, once, one, undone
from activities.postgres._write_stats import written
from rescind import Absent, Applied, Call, Receipt, Request, Restoration, Result, Risk, Tool, Unknown
from rescind.evidence import Conflict, Refused
from rescind.evidence.postgres import proves

_UNDO_SECONDS = 60
"""What `down` may take; the `timeout` of a step is for `up`."""


class Migrate(Request):
    """Run SQL against a database that the worker knows by this alias.

    Attributes:
        database: The alias.
        name: What people call the migration; it is not what tells whether it ran.
        up: The statements of the change, all run in one transaction.
        down: The statements that take it back.
        restores: How well `down` restores: `exact`, `equivalent`, or `residue`. It is tried before `up` is committed;
            data may only be lost for good where this says `residue`, and a person is asked before that.
        difference: What differs or is left after `down`, unless it is exact.
    """

    database: str
    name: str = Field(min_length=1)
    up: str = Field(min_length=1)
    down: str = Field(min_length=1)
    restores: Literal["exact", "equivalent", "residue"] = "equivalent"
    difference: str = "what the migration's own down leaves different"


class Touched(BaseModel):
    """A table or view that the migration made or changed, as it left it.

    Attributes:
        made: Whether the migration made it. Only then its rows are compared before they are dropped.
        definition: Its name and a hash of its columns, constraints, indexes and triggers.
        rows: Their number and a hash of them.
    """

    model_config = ConfigDict(frozen=True)

    made: bool
    definition: Definition
    rows: str | None = None


class Migration(Result):
    """A migration that ran, by what its undo compares before and after it runs `down`.

    Attributes:
        name: What people call it.
        touched: The tables and views that it made or changed.
        changes: All that it made, changed or dropped, by what people call that; None in results of earlier versions.
        lost: What it took of the data for good, as was declared.
        different: What beside `changes` was not as before when `down` was tried.
        overwritten: What was written over, of which nobody knows whether `down` puts it back.
        own: What it has put into tables that were there; None where that is not known.
    """

    name: str
    touched: dict[int, Touched]
    changes: dict[str, Change] | None = None
    lost: list[str] = Field(default_factory=list)
    different: list[str] = Field(default_factory=list)
    overwritten: list[str] = Field(default_factory=list)
    own: Own | None = None


@activity.defn
async def migrate(call: Call[Migrate]) -> Migration:
    """Run `up`, all or nothing, and try `down` before it is committed, which takes the time of both.

    Raises:
        Refused: They can't be part of a transaction, `down` fails, or it restores less than was declared. Nothing was
            changed.
    """
    asked = call.request
    for direction, text in (("up", asked.up), ("down", asked.down)):
        if outside := outside_transactions(text):
            raise Refused(
                f"{direction} of the migration {asked.name!r} holds what can't be part of a transaction, or would "
                f"end it: {'; '.join(outside)}. Nothing was sent to {asked.database!r}; leave it out, or run it by hand"
            )

    async def change(cursor: Cursor) -> Migration:
        before, at_first = await definitions(cursor), await look(cursor, asked.up, asked.down)
        await run(cursor, asked.up)
        await cursor.execute(
            "SET CONSTRAINTS ALL IMMEDIATE"
        )  # what waits for the commit stands in the way of `down`
        ours = await changed_here(cursor)  # others make and change tables meanwhile, too
        touched = {
            oid: Touched(
                made=oid not in before, definition=now, rows=await _rows(cursor, now, made=oid not in before)
            )
            for oid, now in (await definitions(cursor)).items()
            if oid in ours and before.get(oid) != now
        }
        found = await _tried(cursor, asked, at_first)
        return Migration(
            name=asked.name,
            touched=touched,
            changes=found.changes,
            lost=found.lost,
            different=[each for each in found.different if not each.startswith(tuple(found.changes))],
            overwritten=found.uncompared,
            own=found.own,
        )

    return await once(asked.database, call.key, "postgres.migrate", Migration, change)


@activity.defn
async def migrate_back(receipt: Receipt[Migrate, Migration]) -> Restoration:
    """Run `down`, if every table that `up` touched is as it left it, and those it made hold the same rows.

    Rows of tables that were there before `up` are not compared: they are the application's, and change.
    """
    asked = receipt.call.request

    async def undo(cursor: Cursor, made: Migration) -> Restoration:
        for oid, then in made.touched.items():
            await _refuse_if_changed(cursor, oid, then, asked)
        at_first = await things(cursor)
        known = {
            name: each
            for name, each in (made.changes or {}).items()
            if _is_as_left(name, each, at_first, asked)
        }
        await _down(cursor, asked, made)
        now = await things(cursor)
        different = differences(known, now) + await _forgotten(cursor, made) + made.different
        return _compared(asked, made, different)

    return await undone(asked.database, receipt.call.key, Migration, undo)


@activity.defn
async def find_migration(call: Call[Migrate]) -> Applied[Migration] | Absent | Unknown:
    """Tell by the mark, which is of the same transaction as the migration."""
    return await found(call.request.database, call.key, Migration)


MIGRATE = Tool(
    name="postgres.migrate",
    description=(
        "Run the SQL `up` in one transaction, in which `down` is tried too; the undo runs `down`, unless what `up` "
        "made or changed is not as it left it, and says what is left or lost. With `restores: residue` a person "
        "is asked first."
    ),
    forward=migrate,
    compensate=migrate_back,
    lookup=find_migration,
    is_reversible=True,
    acts_on=("postgres/{database}",),
    loses_if=("restores", "residue"),
    risk=Risk.MEDIUM,
    retries=PATIENCE,
    timeout=timedelta(seconds=10),
    undo_timeout=timedelta(seconds=_UNDO_SECONDS),
    proves=proves,
)


async def _down(cursor: Cursor, asked: Migrate, made: Migration) -> None:
    """Run `down`.

    Raises:
        Conflict: It deletes what others have put into the database since. Nothing was changed.
    """
    first, mine = await written(cursor), made.own if asked.restores != "residue" else None
    theirs = await others(cursor, mine, first) if mine else []
    await hold_sequences(cursor, asked.down)
    await run(cursor, asked.down)
    if mine:
        theirs += await deleted(cursor, mine, first, {oid for oid, each in made.touched.items() if each.made})
    if theirs:
        raise Conflict(
            f"`down` of the migration {asked.name!r} would delete what others have put into {asked.database!r} since: "
            f"{', '.join(theirs)}. Nothing was changed. Decide by hand what becomes of it"
        )


async def _refuse_if_changed(cursor: Cursor, oid: int, then: Touched, asked: Migrate) -> None:
    like = then.definition.digest
    now = (await definitions(cursor, oid, like)).get(oid)
    about = f"{then.definition.name} in {asked.database!r}, which the migration {asked.name!r} "
    about += "made" if then.made else "changed"
    if now is not None and then.rows is not None:
        await cursor.execute(_named("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE", now))
        now = (await definitions(cursor, oid, like)).get(oid)
    if now is None:
        raise Conflict(f"{about}, is gone; `down` was not run")
    if now != then.definition:
        raise Conflict(f"{about}, is not as it was left; `down` was not run")
    if await _rows(cursor, now, made=then.rows is not None) != then.rows:
        raise Conflict(f"{about}, has other rows in it since; they were kept and `down` was not run")


async def _rows(cursor: Cursor, table: Definition, *, made: bool) -> str | None:
    """The number of rows and a hash of them, whatever their order; None for what the migration did not make."""
    if not made or table.is_view:
        return None
    await cursor.execute("SELECT set_config('row_security', 'off', true)")
    query = "SELECT concat_ws(' ', count(*), sum(hashtextextended(t::text, 0))) FROM {} AS t"
    counted: Any = (await one(cursor, _named(query, table)))[0]
    return str(counted)


def _named(words: Any, table: Definition) -> sql.Composed:
    return sql.SQL(words).format(sql.Identifier(table.schema_name, table.table))


async def _tried(cursor: Cursor, asked: Migrate, before: Before) -> Found:
    """What is different after `up` and `down`.

    Raises:
        Refused: `down` fails, takes longer than an undo may, or does not restore what was declared.
    """
    began, which = time.monotonic(), f"`down` of the migration {asked.name!r}"
    try:
        found = await tried(cursor, asked.down, before)
    except (errors.ProgrammingError, errors.DataError, errors.IntegrityError) as error:
        raise Refused(f"{which} fails: {error.diag.message_primary}. Nothing was changed. Mend it") from error
    if (seconds := time.monotonic() - began) > _UNDO_SECONDS / 2:
        raise Refused(
            f"{which} took {seconds:.0f} s, and an undo has {_UNDO_SECONDS}. Nothing was changed. Run it by hand"
        )
    if found.lost and asked.restores != "residue":
        raise Refused(
            f"the migration {asked.name!r} would lose {', '.join(found.lost)}, which `down` does not bring back. "
            "Nothing was changed. Keep the data, in another table for instance, or declare `restores: residue` and "
            "what is lost, which a person then approves"
        )
    if found.different and asked.restores == "exact":
        raise Refused(
            f"{which} does not restore exactly: {', '.join(found.different)}. Nothing was changed. Mend it, or declare "
            "what it does"
        )
    return found


def _is_as_left(name: str, change: Change, now: dict[str, Thing], asked: Migrate) -> bool:
    """Whether a thing is as `up` left it; of tables only rights and comments can differ here, which are kept.

    Raises:
        Conflict: It is something else than a table, and `down` could destroy what somebody made of it.
    """
    is_now = now[name].digest if name in now else None
    if is_now != change.after and not name.startswith("the table "):
        raise Conflict(
            f"{name} in {asked.database!r} is not as the migration {asked.name!r} left it; `down` was not run"
        )
    return is_now == change.after


async def _forgotten(cursor: Cursor, made: Migration) -> list[str]:
    """The tables that `up` made and `down` has left, where no more than these is on record."""
    if made.changes is not None:
        return []
    now = await definitions(cursor)
    return [
        f"the table {now[oid].name} is left" for oid, each in made.touched.items() if each.made and oid in now
    ]


def _compared(asked: Migrate, made: Migration, different: list[str]) -> Restoration:
    """How well `down` has restored: by what was compared, and never better than was declared."""
    lost = [f"{each} are lost for good" for each in made.lost]
    if different or lost:
        return Restoration.residue("; ".join([*different, *lost]))
    if asked.restores == "residue":
        return Restoration.residue(asked.difference)
    if asked.restores == "equivalent":
        return Restoration.equivalent(asked.difference)
    if made.changes is None:
        return Restoration.equivalent(
            "declared exact by its author; what was there before was not kept to compare"
        )
    if made.overwritten:
        return Restoration.equivalent(
            f"all else is as before; written over, and not compared: {', '.join(made.overwritten)}"
        )
    return Restoration.exact()
