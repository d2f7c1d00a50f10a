"""Tool that runs a PostgreSQL migration, given both its `up` and its `down` SQL."""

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
"""Time limit for `down`. The step's `timeout` applies to `up`."""


class Migrate(Request):
    """Run an SQL migration.

    Attributes:
        database: Alias of a database configured on the worker.
        name: Display name. It is not used to decide whether the migration already ran.
        up: Statements that apply the change, run in one transaction.
        down: Statements that undo the change. They are tested before `up` is committed.
        restores: How completely `down` restores the database: `exact`, `equivalent` or `residue`. Permanent data loss
            is allowed only with `residue`, which requires approval.
        difference: What differs or remains after `down`, unless `restores` is `exact`.
    """

    database: str
    name: str = Field(min_length=1)
    up: str = Field(min_length=1)
    down: str = Field(min_length=1)
    restores: Literal["exact", "equivalent", "residue"] = "equivalent"
    # Hashed with the request: do not reword.
    difference: str = "what the migration's own down leaves different"


class Touched(BaseModel):
    """The state of a table or view after the migration created or altered it.

    Attributes:
        made: Whether the migration created the table. Only then are its rows compared before the undo.
        definition: The name and a hash of the columns, constraints, indexes and triggers.
        rows: The row count and a hash of the rows.
    """

    model_config = ConfigDict(frozen=True)

    made: bool
    definition: Definition
    rows: str | None = None


class Migration(Result):
    """An applied migration, with the state that the undo checks before and after running `down`.

    Attributes:
        name: Display name.
        touched: Tables and views that were created or altered, by OID.
        changes: All objects created, altered or dropped, by display name. None in results from earlier versions.
        lost: Data that was permanently lost, as declared.
        different: Differences outside `changes` found by the dry run of `down`.
        overwritten: Overwritten data that `down` may or may not restore.
        own: Data that the migration added to existing tables. None if unknown.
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
    """Run `up` atomically, with a dry run of `down` before the commit. The timeout must cover both.

    Raises:
        Refused: A statement cannot run in a transaction, or `down` fails or restores less than declared.
    """
    request = call.request
    for direction, text in (("up", request.up), ("down", request.down)):
        if rejected := outside_transactions(text):
            raise Refused(
                f"`{direction}` of the migration {request.name!r} has statements that cannot run in a transaction or "
                f"would end it: {'; '.join(rejected)}. Nothing was sent to {request.database!r}. Remove them or run "
                "them manually"
            )

    async def change(cursor: Cursor) -> Migration:
        before, baseline = await definitions(cursor), await look(cursor, request.up, request.down)
        await run(cursor, request.up)
        # Pending deferred constraints would block `down`.
        await cursor.execute("SET CONSTRAINTS ALL IMMEDIATE")
        changed_oids = await changed_here(cursor)  # excludes concurrent DDL from other sessions
        touched = {
            oid: Touched(
                made=oid not in before,
                definition=current,
                rows=await _rows(cursor, current, made=oid not in before),
            )
            for oid, current in (await definitions(cursor)).items()
            if oid in changed_oids and before.get(oid) != current
        }
        dry_run = await _tried(cursor, request, baseline)
        return Migration(
            name=request.name,
            touched=touched,
            changes=dry_run.changes,
            lost=dry_run.lost,
            different=[entry for entry in dry_run.different if not entry.startswith(tuple(dry_run.changes))],
            overwritten=dry_run.uncompared,
            own=dry_run.own,
        )

    return await once(request.database, call.key, "postgres.migrate", Migration, change)


@activity.defn
async def migrate_back(receipt: Receipt[Migrate, Migration]) -> Restoration:
    """Run `down` if the tables that `up` touched are unaltered and those it created still hold the same rows.

    Rows of existing tables are not compared, because the application is expected to change them.
    """
    request = receipt.call.request

    async def undo(cursor: Cursor, migration: Migration) -> Restoration:
        for oid, recorded in migration.touched.items():
            await _refuse_if_changed(cursor, oid, recorded, request)
        baseline = await things(cursor)
        unchanged = {
            name: entry
            for name, entry in (migration.changes or {}).items()
            if _is_as_left(name, entry, baseline, request)
        }
        await _down(cursor, request, migration)
        current = await things(cursor)
        different = (
            differences(unchanged, current) + await _forgotten(cursor, migration) + migration.different
        )
        return _compared(request, migration, different)

    return await undone(request.database, receipt.call.key, Migration, undo)


@activity.defn
async def find_migration(call: Call[Migrate]) -> Applied[Migration] | Absent | Unknown:
    """Look up the marker that was committed with the migration."""
    return await found(call.request.database, call.key, Migration)


MIGRATE = Tool(
    name="postgres.migrate",
    description=(
        "Run the SQL `up` in one transaction, with a dry run of `down`. The undo runs `down` unless the affected "
        "objects have changed, and reports anything left over or lost. `restores: residue` requires approval."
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


async def _down(cursor: Cursor, request: Migrate, migration: Migration) -> None:
    """Run `down`. Raise `Conflict`, which rolls it back, if it deletes data written after the migration."""
    baseline, own_writes = await written(cursor), migration.own if request.restores != "residue" else None
    conflicts = await others(cursor, own_writes, baseline) if own_writes else []
    await hold_sequences(cursor, request.down)
    await run(cursor, request.down)
    if own_writes:
        conflicts += await deleted(
            cursor, own_writes, baseline, {oid for oid, entry in migration.touched.items() if entry.made}
        )
    if conflicts:
        raise Conflict(
            f"`down` of the migration {request.name!r} would delete data written to {request.database!r} after the "
            f"migration: {', '.join(conflicts)}. Nothing was changed. Decide manually what to do with that data"
        )


async def _refuse_if_changed(cursor: Cursor, oid: int, recorded: Touched, request: Migrate) -> None:
    digest = recorded.definition.digest
    current = (await definitions(cursor, oid, digest)).get(oid)
    subject = f"{recorded.definition.name} in {request.database!r}, which the migration {request.name!r} "
    subject += "created" if recorded.made else "changed"
    if current is not None and recorded.rows is not None:
        await cursor.execute(_named("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE", current))
        current = (await definitions(cursor, oid, digest)).get(oid)
    if current is None:
        raise Conflict(f"{subject}, no longer exists; `down` was not run")
    if current != recorded.definition:
        raise Conflict(f"{subject}, has been altered; `down` was not run")
    if await _rows(cursor, current, made=recorded.rows is not None) != recorded.rows:
        raise Conflict(f"{subject}, now has different rows; they were kept and `down` was not run")


async def _rows(cursor: Cursor, table: Definition, *, made: bool) -> str | None:
    """Return the row count and an order-independent hash, or None for views and existing tables."""
    if not made or table.is_view:
        return None
    await cursor.execute("SELECT set_config('row_security', 'off', true)")
    query = "SELECT concat_ws(' ', count(*), sum(hashtextextended(t::text, 0))) FROM {} AS t"
    digest: Any = (await one(cursor, _named(query, table)))[0]
    return str(digest)


def _named(template: Any, table: Definition) -> sql.Composed:
    return sql.SQL(template).format(sql.Identifier(table.schema_name, table.table))


async def _tried(cursor: Cursor, request: Migrate, before: Before) -> Found:
    """Dry-run `down`. Raise `Refused` if it fails, is too slow for an undo, or restores less than declared."""
    started_at, subject = time.monotonic(), f"`down` of the migration {request.name!r}"
    try:
        dry_run = await tried(cursor, request.down, before)
    except (errors.ProgrammingError, errors.DataError, errors.IntegrityError) as error:
        raise Refused(
            f"{subject} fails: {error.diag.message_primary}. Nothing was changed. Fix the SQL"
        ) from error
    if (seconds := time.monotonic() - started_at) > _UNDO_SECONDS / 2:
        raise Refused(
            f"{subject} took {seconds:.0f} s, more than half of the {_UNDO_SECONDS} s undo timeout. Nothing was "
            "changed. Run the migration manually"
        )
    if dry_run.lost and request.restores != "residue":
        raise Refused(
            f"the migration {request.name!r} would lose {', '.join(dry_run.lost)}, which `down` does not restore. "
            "Nothing was changed. Preserve the data, for example in another table, or declare `restores: residue` and "
            "describe the loss, which requires approval"
        )
    if dry_run.different and request.restores == "exact":
        raise Refused(
            f"{subject} does not restore exactly: {', '.join(dry_run.different)}. Nothing was changed. Fix `down`, or "
            "change `restores` to match"
        )
    return dry_run


def _is_as_left(name: str, change: Change, current: dict[str, Thing], request: Migrate) -> bool:
    """Return True if the object is as `up` left it. Tables can differ here only in privileges and comments.

    Raises:
        Conflict: An object other than a table has changed, and `down` could destroy that change.
    """
    digest = current[name].digest if name in current else None
    if digest != change.after and not name.startswith("the table "):
        raise Conflict(
            f"{name} in {request.database!r} was altered after the migration {request.name!r}; `down` was not run"
        )
    return digest == change.after


async def _forgotten(cursor: Cursor, migration: Migration) -> list[str]:
    """Describe the created tables that `down` did not drop. Used for older results that lack `changes`."""
    if migration.changes is not None:
        return []
    current = await definitions(cursor)
    return [
        f"the table {current[oid].name} still exists"
        for oid, entry in migration.touched.items()
        if entry.made and oid in current
    ]


def _compared(request: Migrate, migration: Migration, different: list[str]) -> Restoration:
    """Grade the undo from the comparison, but never better than the request declared."""
    lost = [f"{entry} are permanently lost" for entry in migration.lost]
    if different or lost:
        return Restoration.residue("; ".join([*different, *lost]))
    if request.restores == "residue":
        return Restoration.residue(request.difference)
    if request.restores == "equivalent":
        return Restoration.equivalent(request.difference)
    if migration.changes is None:
        return Restoration.equivalent(
            "declared exact but not verified, because the previous state was not recorded"
        )
    if migration.overwritten:
        return Restoration.equivalent(
            f"restored, except for overwritten data that was not compared: {', '.join(migration.overwritten)}"
        )
    return Restoration.exact()
