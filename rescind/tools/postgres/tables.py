"""Tools that rename tables and add columns. Each change commits together with its marker."""

from datetime import timedelta
from typing import Annotated

from psycopg import sql
from pydantic import AfterValidator, Field
from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Request, Restoration, Result, Risk, Tool, Unknown
from rescind.evidence import Conflict, Refused
from rescind.evidence.postgres import proves
from rescind.tools._settings import DatabaseAlias
from rescind.tools.postgres._identity import identify_database
from rescind.tools.postgres._introspection import (
    find_relation,
    find_table_oid,
    is_datetime_type,
    is_known_type,
    read_column_default,
    read_column_definition,
    read_table_definitions,
)
from rescind.tools.postgres._later_steps import (
    ALREADY_UNDONE,
    is_resolved,
    require_no_dependents,
    undo_step,
)
from rescind.tools.postgres._transaction import (
    LOCK_RETRIES,
    Cursor,
    apply_once,
    fetch_one,
    look_up_outcome,
    read_later_markers,
    reads_marker,
    search_markers,
)


def _validate_identifier(name: str) -> str:
    if "\0" in name or not 0 < len(name.encode()) <= 63:
        raise ValueError("a PostgreSQL identifier must be 1 to 63 bytes long and must not contain NUL")
    return name


Name = Annotated[str, AfterValidator(_validate_identifier)]
"""A case-sensitive identifier, used verbatim."""

TYPE = r"^[A-Za-z_][A-Za-z0-9_ .]*(\( ?[0-9]+( ?, ?[0-9]+)? ?\)[a-z ]*)?(\[\])*$"
"""Pattern for a type name. The server checks that the type exists."""


_RELATIVE_TIME_LITERALS = frozenset(
    {"now", "now()", "today", "tomorrow", "yesterday", "current_timestamp", "current_date"}
)
"""Literals that PostgreSQL evaluates once, at parse time."""


class RenameTable(Request):
    """Rename a table in the database configured under the alias `database`."""

    database: DatabaseAlias
    table: Name
    to: Name
    schema_name: Name = "public"


class RenamedTable(Result):
    """The renamed table's OID and definition hash, which the undo checks."""

    oid: int
    definition: str


@activity.defn
async def rename_table(call: Call[RenameTable]) -> RenamedTable:
    """Rename the table. Raise `Refused` if it is missing, is not a table, or the new name is taken."""
    request = call.request

    async def change(cursor: Cursor) -> RenamedTable:
        oid = await _lock_table(cursor, request.schema_name, request.table)
        if oid is None:
            raise Refused(f"there is no table {request.schema_name}.{request.table} in {request.database!r}")
        if request.table != request.to:
            await _execute_rename(cursor, request.schema_name, request.table, request.to)
        current = (await read_table_definitions(cursor, oid))[oid]
        return RenamedTable(oid=oid, definition=current.digest, changed=request.table != request.to)

    return await apply_once(request.database, call.key, "postgres.rename_table", RenamedTable, change)


@activity.defn
async def rename_table_back(receipt: Receipt[RenameTable, RenamedTable]) -> Restoration:
    """Restore the table's name, provided that it is the same table, is unaltered, and the old name is free."""
    request = receipt.call.request
    subject = f"the table {request.schema_name}.{request.to} in {request.database!r}"

    async def undo(cursor: Cursor, result: RenamedTable) -> Restoration:
        oid = await _lock_table(cursor, request.schema_name, request.to)
        current = (await read_table_definitions(cursor, result.oid, like=result.definition)).get(result.oid)
        if current is None and oid is None:
            return Restoration.nothing(f"{subject} no longer exists")
        if (
            oid != result.oid
            and await find_table_oid(cursor, request.schema_name, request.table) == result.oid
        ):
            return Restoration.nothing(f"{subject} has already been renamed back")
        if current is None or oid != result.oid:
            raise Conflict(
                f"{subject} is not the table that this step renamed, which is now "
                f"{current.name if current else 'gone'}"
            )
        if current.digest != result.definition:
            raise Conflict(f"{subject} was altered after this step; it keeps its new name")
        renames = await read_later_markers(cursor, receipt.call.key, RenamedTable)
        if [key for key, later in renames.items() if later.oid == oid and not await is_resolved(key)]:
            raise Conflict(f"{subject} has its name from a later step and keeps it. Undo that step first")
        if await find_relation(cursor, request.schema_name, request.table):
            raise Conflict(f"{subject} cannot be renamed back: the name {request.table!r} is now in use")
        await _require_no_later_migration(cursor, receipt.call.key, result.oid)
        await _execute_rename(cursor, request.schema_name, request.to, request.table)
        return Restoration.exact()

    async def check_unmarked(cursor: Cursor) -> Restoration | None:
        result = receipt.result
        is_renamed = (
            result.changed and await find_table_oid(cursor, request.schema_name, request.to) == result.oid
        )
        # Another saga may have made the same change after this one's undo.
        is_left = is_renamed and result not in await search_markers(cursor, result.definition, RenamedTable)
        return None if is_left else ALREADY_UNDONE

    return await undo_step(request.database, receipt.call.key, RenamedTable, undo, check_unmarked)


@reads_marker
@activity.defn
async def find_renamed_table(call: Call[RenameTable]) -> Applied[RenamedTable] | Absent | Unknown:
    """Look up the marker that was committed with the rename."""
    return await look_up_outcome(call.request.database, call.key, RenamedTable)


RENAME_TABLE = Tool(
    name="postgres.rename_table",
    description="Rename a table. The undo restores the old name unless the table has been altered.",
    forward=rename_table,
    compensate=rename_table_back,
    lookup=find_renamed_table,
    system=identify_database,
    is_reversible=True,
    quick=True,
    acts_on=("postgres/{database}/{schema_name}/{table}", "postgres/{database}/{schema_name}/{to}"),
    risk=Risk.MEDIUM,
    retries=LOCK_RETRIES,
    timeout=timedelta(seconds=8),
    undo_timeout=timedelta(seconds=8),
    classify_error=proves,
)


class AddColumn(Request):
    """Add a column to a table. The default must be a literal value, not an expression."""

    database: DatabaseAlias
    table: Name
    column: Name
    type: Annotated[str, Field(pattern=TYPE, examples=["varchar(80)"])]
    default: bool | int | float | str | None = None
    nullable: bool = True
    schema_name: Name = "public"


class AddedColumn(Result):
    """The added column's table OID, attribute number and definition hash, which the undo checks."""

    table: int
    number: int
    definition: str


@activity.defn
async def add_column(call: Call[AddColumn]) -> AddedColumn:
    """Add the column. Raise `Refused` if it already exists."""
    request = call.request
    subject = f"{request.schema_name}.{request.table} in {request.database!r}"

    async def change(cursor: Cursor) -> AddedColumn:
        oid = await _lock_table(cursor, request.schema_name, request.table)
        if oid is None:
            raise Refused(f"there is no table {subject}")
        if await read_column_definition(cursor, oid, request.column):
            raise Refused(f"the column {request.column!r} already exists in {subject}. Nothing was changed")
        if not await is_known_type(cursor, request.type):
            raise Refused(f"the database {request.database!r} has no type {request.type!r}")
        if str(request.default).strip().lower() in _RELATIVE_TIME_LITERALS and await is_datetime_type(
            cursor, request.type
        ):
            raise Refused(
                f"the default {request.default!r} would be evaluated once, giving every future row the same time. "
                "Nothing was changed. For a per-row time, use postgres.migrate with ALTER TABLE ... ADD COLUMN ... "
                "DEFAULT now()"
            )
        await cursor.execute(_build_add_column_sql(request))
        if (added := await read_column_definition(cursor, oid, request.column)) is None:
            raise Refused(f"{subject} has no column {request.column!r} although it was added; rolled back")
        return AddedColumn(table=oid, number=added.number, definition=added.digest)

    return await apply_once(request.database, call.key, "postgres.add_column", AddedColumn, change)


@activity.defn
async def drop_column(receipt: Receipt[AddColumn, AddedColumn]) -> Restoration:
    """Drop the column, provided that it is unaltered, has no new dependents and holds only its default."""
    request = receipt.call.request
    subject = (
        f"the column {request.column!r} of {request.schema_name}.{request.table} in {request.database!r}"
    )

    async def undo(cursor: Cursor, result: AddedColumn) -> Restoration:
        oid = await _lock_table(cursor, request.schema_name, request.table)
        if oid != result.table:
            if renamed := (await read_table_definitions(cursor, result.table)).get(result.table):
                raise Conflict(
                    f"{subject} was not dropped, because its table has been renamed to {renamed.name}"
                )
            if oid is not None and await read_column_definition(cursor, oid, request.column):
                raise Conflict(
                    f"{subject} was not dropped, because its table has been recreated or restored from a dump. Drop "
                    "the column manually if it holds no data"
                )
            return Restoration.nothing(f"{subject} was already dropped with its table")
        current = await read_column_definition(cursor, result.table, request.column, like=result.definition)
        if current is None and not await _has_column(cursor, result):
            return Restoration.nothing(f"{subject} no longer exists")
        if current is None or (current.number, current.digest) != (result.number, result.definition):
            raise Conflict(
                f"{subject} was altered or gained dependent objects after this step; it was not dropped"
            )
        await _require_no_later_migration(cursor, receipt.call.key, result.table, result.number)
        await cursor.execute("SELECT set_config('row_security', 'off', true)")
        if (
            await fetch_one(
                cursor,
                _build_has_data_query(
                    request, await read_column_default(cursor, result.table, result.number)
                ),
            )
        )[0]:
            raise Conflict(f"{subject} now contains data; it was not dropped")
        await cursor.execute(
            sql.SQL("ALTER TABLE {} DROP COLUMN {} RESTRICT").format(
                _table_identifier(request), sql.Identifier(request.column)
            )
        )
        return Restoration.exact()

    async def check_unmarked(cursor: Cursor) -> Restoration | None:
        return None if await _has_column(cursor, receipt.result) else ALREADY_UNDONE

    return await undo_step(request.database, receipt.call.key, AddedColumn, undo, check_unmarked)


@reads_marker
@activity.defn
async def find_added_column(call: Call[AddColumn]) -> Applied[AddedColumn] | Absent | Unknown:
    """Look up the marker that was committed with the column."""
    return await look_up_outcome(call.request.database, call.key, AddedColumn)


ADD_COLUMN = Tool(
    name="postgres.add_column",
    description="Add a column to a table. The undo drops the column unless it contains data.",
    forward=add_column,
    compensate=drop_column,
    lookup=find_added_column,
    system=identify_database,
    is_reversible=True,
    quick=True,
    acts_on=("postgres/{database}/{schema_name}/{table}",),
    risk=Risk.MEDIUM,
    retries=LOCK_RETRIES,
    timeout=timedelta(seconds=8),
    undo_timeout=timedelta(seconds=8),
    classify_error=proves,
)


async def _lock_table(cursor: Cursor, schema: str, name: str) -> int | None:
    """Lock the table exclusively and return its OID, or None if it does not exist."""
    relation = await find_relation(cursor, schema, name)
    if relation is None or relation[0] not in ("r", "p"):
        return None
    await cursor.execute(
        sql.SQL("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE").format(sql.Identifier(schema, name))
    )
    return await find_table_oid(cursor, schema, name)


async def _require_no_later_migration(cursor: Cursor, key: str, table: int, column: int = 0) -> None:
    """Raise `Conflict` if a later migration relies on the column, or on the table if `column` is 0."""
    query = (
        "SELECT 'the ' || type || ' ' || identity FROM pg_identify_object('pg_class'::regclass, %s::oid, %s)"
    )
    await require_no_dependents(cursor, key, await fetch_one(cursor, query, (table, column)))


async def _execute_rename(cursor: Cursor, schema: str, table: str, to: str) -> None:
    statement = sql.SQL("ALTER TABLE {} RENAME TO {}")
    await cursor.execute(statement.format(sql.Identifier(schema, table), sql.Identifier(to)))


async def _has_column(cursor: Cursor, result: AddedColumn) -> bool:
    """Return True if the column still exists under any name."""
    query = (
        "SELECT EXISTS (SELECT FROM pg_attribute WHERE attrelid = %s AND attnum = %s AND NOT attisdropped)"
    )
    return (await fetch_one(cursor, query, (result.table, result.number)))[0] is True


def _table_identifier(request: AddColumn) -> sql.Identifier:
    return sql.Identifier(request.schema_name, request.table)


def _build_add_column_sql(request: AddColumn) -> sql.Composed:
    # Safe to interpolate: the type matches TYPE, and the server has confirmed that it names a type.
    statement = sql.SQL("ALTER TABLE {} ADD COLUMN {} {}").format(
        _table_identifier(request),
        sql.Identifier(request.column),
        sql.SQL(request.type),  # pyright: ignore[reportArgumentType]
    )
    if request.default is not None:
        statement += sql.SQL(" DEFAULT {}").format(sql.Literal(request.default))
    return statement if request.nullable else statement + sql.SQL(" NOT NULL")


def _build_has_data_query(request: AddColumn, default: str) -> sql.Composed:
    # Compare as text, because types such as json have no equality. The default expression comes from the server.
    return sql.SQL("SELECT EXISTS (SELECT FROM {} WHERE {}::text IS DISTINCT FROM ({})::{}::text)").format(
        _table_identifier(request),
        sql.Identifier(request.column),
        sql.SQL(default),  # pyright: ignore[reportArgumentType]
        sql.SQL(request.type if default != "NULL" else "text"),  # pyright: ignore[reportArgumentType]
    )
