"""Tool that runs a PostgreSQL migration, given both its `up` and its `down` SQL."""

import time
from datetime import timedelta
from typing import Any, Literal

from psycopg import errors, sql
from pydantic import BaseModel, ConfigDict, Field
from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Request, Restoration, Result, Risk, Tool, Unknown
from rescind.evidence import Conflict, Refused
from rescind.evidence.postgres import proves
from rescind.tools.postgres._down_dry_run import (
    DatabaseBaseline,
    DryRunResult,
    capture_baseline,
    dry_run_down,
    execute_script,
)
from rescind.tools.postgres._introspection import (
    TableDefinition,
    read_created_or_altered_oids,
    read_table_definitions,
)
from rescind.tools.postgres._later_writes import (
    MigrationWrites,
    describe_excess_deletions,
    describe_new_column_data,
)
from rescind.tools.postgres._schema_snapshot import (
    SchemaChange,
    SchemaObject,
    describe_unrestored_objects,
    read_schema_objects,
)
from rescind.tools.postgres._sequences import make_setval_transactional
from rescind.tools.postgres._statement_parser import find_non_transactional_statements
from rescind.tools.postgres._transaction import (
    LOCK_RETRIES,
    Cursor,
    apply_once,
    fetch_one,
    look_up_outcome,
    undo_once,
)
from rescind.tools.postgres._write_stats import read_write_stats

_UNDO_TIMEOUT_SECONDS = 60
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
    definition: TableDefinition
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
    changes: dict[str, SchemaChange] | None = None
    lost: list[str] = Field(default_factory=list)
    different: list[str] = Field(default_factory=list)
    overwritten: list[str] = Field(default_factory=list)
    own: MigrationWrites | None = None


@activity.defn
async def migrate(call: Call[Migrate]) -> Migration:
    """Run `up` atomically, with a dry run of `down` before the commit. The timeout must cover both.

    Raises:
        Refused: A statement cannot run in a transaction, or `down` fails or restores less than declared.
    """
    request = call.request
    for direction, text in (("up", request.up), ("down", request.down)):
        if rejected := find_non_transactional_statements(text):
            raise Refused(
                f"`{direction}` of the migration {request.name!r} has statements that cannot run in a transaction or "
                f"would end it: {'; '.join(rejected)}. Nothing was sent to {request.database!r}. Remove them or run "
                "them manually"
            )

    async def change(cursor: Cursor) -> Migration:
        before, baseline = (
            await read_table_definitions(cursor),
            await capture_baseline(cursor, request.up, request.down),
        )
        await execute_script(cursor, request.up)
        # Pending deferred constraints would block `down`.
        await cursor.execute("SET CONSTRAINTS ALL IMMEDIATE")
        changed_oids = await read_created_or_altered_oids(
            cursor
        )  # excludes concurrent DDL from other sessions
        touched = {
            oid: Touched(
                made=oid not in before,
                definition=current,
                rows=await _hash_rows(cursor, current, made=oid not in before),
            )
            for oid, current in (await read_table_definitions(cursor)).items()
            if oid in changed_oids and before.get(oid) != current
        }
        dry_run = await _require_down_dry_run_ok(cursor, request, baseline)
        return Migration(
            name=request.name,
            touched=touched,
            changes=dry_run.changes,
            lost=dry_run.lost,
            different=[entry for entry in dry_run.different if not entry.startswith(tuple(dry_run.changes))],
            overwritten=dry_run.uncompared,
            own=dry_run.own_writes,
        )

    return await apply_once(request.database, call.key, "postgres.migrate", Migration, change)


@activity.defn
async def migrate_back(receipt: Receipt[Migrate, Migration]) -> Restoration:
    """Run `down` if the tables that `up` touched are unaltered and those it created still hold the same rows.

    Rows of existing tables are not compared, because the application is expected to change them.
    """
    request = receipt.call.request

    async def undo(cursor: Cursor, migration: Migration) -> Restoration:
        for oid, recorded in migration.touched.items():
            await _require_table_unchanged(cursor, oid, recorded, request)
        baseline = await read_schema_objects(cursor)
        unchanged = {
            name: entry
            for name, entry in (migration.changes or {}).items()
            if _is_object_unchanged(name, entry, baseline, request)
        }
        await _run_down(cursor, request, migration)
        current = await read_schema_objects(cursor)
        different = (
            describe_unrestored_objects(unchanged, current)
            + await _describe_leftover_tables(cursor, migration)
            + migration.different
        )
        return _grade_restoration(request, migration, different)

    return await undo_once(request.database, receipt.call.key, Migration, undo)


@activity.defn
async def find_migration(call: Call[Migrate]) -> Applied[Migration] | Absent | Unknown:
    """Look up the marker that was committed with the migration."""
    return await look_up_outcome(call.request.database, call.key, Migration)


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
    retries=LOCK_RETRIES,
    timeout=timedelta(seconds=10),
    undo_timeout=timedelta(seconds=_UNDO_TIMEOUT_SECONDS),
    classify_error=proves,
)


async def _run_down(cursor: Cursor, request: Migrate, migration: Migration) -> None:
    """Run `down`. Raise `Conflict`, which rolls it back, if it deletes data written after the migration."""
    baseline, own_writes = (
        await read_write_stats(cursor),
        migration.own if request.restores != "residue" else None,
    )
    conflicts = await describe_new_column_data(cursor, own_writes, baseline) if own_writes else []
    await make_setval_transactional(cursor, request.down)
    await execute_script(cursor, request.down)
    if own_writes:
        conflicts += await describe_excess_deletions(
            cursor, own_writes, baseline, {oid for oid, entry in migration.touched.items() if entry.made}
        )
    if conflicts:
        raise Conflict(
            f"`down` of the migration {request.name!r} would delete data written to {request.database!r} after the "
            f"migration: {', '.join(conflicts)}. Nothing was changed. Decide manually what to do with that data"
        )


async def _require_table_unchanged(cursor: Cursor, oid: int, recorded: Touched, request: Migrate) -> None:
    digest = recorded.definition.digest
    current = (await read_table_definitions(cursor, oid, digest)).get(oid)
    subject = f"{recorded.definition.name} in {request.database!r}, which the migration {request.name!r} "
    subject += "created" if recorded.made else "changed"
    if current is not None and recorded.rows is not None:
        await cursor.execute(_format_table_query("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE", current))
        current = (await read_table_definitions(cursor, oid, digest)).get(oid)
    if current is None:
        raise Conflict(f"{subject}, no longer exists; `down` was not run")
    if current != recorded.definition:
        raise Conflict(f"{subject}, has been altered; `down` was not run")
    if await _hash_rows(cursor, current, made=recorded.rows is not None) != recorded.rows:
        raise Conflict(f"{subject}, now has different rows; they were kept and `down` was not run")


async def _hash_rows(cursor: Cursor, table: TableDefinition, *, made: bool) -> str | None:
    """Return the row count and an order-independent hash, or None for views and existing tables."""
    if not made or table.is_view:
        return None
    await cursor.execute("SELECT set_config('row_security', 'off', true)")
    query = "SELECT concat_ws(' ', count(*), sum(hashtextextended(t::text, 0))) FROM {} AS t"
    digest: Any = (await fetch_one(cursor, _format_table_query(query, table)))[0]
    return str(digest)


def _format_table_query(template: Any, table: TableDefinition) -> sql.Composed:
    return sql.SQL(template).format(sql.Identifier(table.schema_name, table.table))


async def _require_down_dry_run_ok(
    cursor: Cursor, request: Migrate, before: DatabaseBaseline
) -> DryRunResult:
    """Dry-run `down`. Raise `Refused` if it fails, is too slow for an undo, or restores less than declared."""
    started_at, subject = time.monotonic(), f"`down` of the migration {request.name!r}"
    try:
        dry_run = await dry_run_down(cursor, request.down, before)
    except (errors.ProgrammingError, errors.DataError, errors.IntegrityError) as error:
        raise Refused(
            f"{subject} fails: {error.diag.message_primary}. Nothing was changed. Fix the SQL"
        ) from error
    if (seconds := time.monotonic() - started_at) > _UNDO_TIMEOUT_SECONDS / 2:
        raise Refused(
            f"{subject} took {seconds:.0f} s, more than half of the {_UNDO_TIMEOUT_SECONDS} s undo timeout. Nothing "
            "was changed. Run the migration manually"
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


def _is_object_unchanged(
    name: str, change: SchemaChange, current: dict[str, SchemaObject], request: Migrate
) -> bool:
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


async def _describe_leftover_tables(cursor: Cursor, migration: Migration) -> list[str]:
    """Describe the created tables that `down` did not drop. Used for older results that lack `changes`."""
    if migration.changes is not None:
        return []
    current = await read_table_definitions(cursor)
    return [
        f"the table {current[oid].name} still exists"
        for oid, entry in migration.touched.items()
        if entry.made and oid in current
    ]


def _grade_restoration(request: Migrate, migration: Migration, different: list[str]) -> Restoration:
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
