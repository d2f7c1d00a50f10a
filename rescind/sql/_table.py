"""The marker table and the statements on it. Casts are spelled out, because `:name` is a parameter."""

import re

DEFAULT_TABLE = "rescind_steps"

_TABLE_NAME = re.compile(r"(?:[\w-]{1,63}\.)?[\w-]{1,56}", re.ASCII)

_DDL = """\
do $ddl$ begin
create table {table} (
    key text primary key,
    state text not null,
    call text,
    result bytea,
    created_at timestamptz not null default clock_timestamp(),
    updated_at timestamptz not null default clock_timestamp()
);

-- The row with the empty key records the newest marker that was deleted.
create or replace function {function}() returns trigger language plpgsql as $$
declare
    newest timestamptz = clock_timestamp();
begin
    if tg_op = 'DELETE' then
        select max(created_at) into newest from deleted;
    end if;
    if newest is not null then
        execute 'insert into ' || cast(tg_relid as regclass) || ' as marker (key, state, created_at)
            values ($1, $2, $3) on conflict (key) do update set created_at = greatest(marker.created_at, $3)'
        using '', 'purged', newest;
    end if;
    return null;
end $$;

create trigger record_delete after delete on {table} referencing old table as deleted
for each statement execute function {function}();

create trigger record_truncate after truncate on {table}
for each statement execute function {function}();
end $ddl$;
"""
"""One statement, because asyncpg accepts no script."""

NAME_SYSTEM = """
select concat('PostgreSQL ', system_identifier, ', database ', oid,
    ', table ', cast(cast('{table}' as regclass) as oid))
from pg_control_system(), pg_database where datname = current_database()
"""
"""Stored and compared. PostgreSQL checks the privilege for a function even in a branch that it does not take."""

UNKNOWN_CLUSTER = "PostgreSQL unknown"
SERVER_START = ", started at "

NAME_SERVER = f"""
select concat('{UNKNOWN_CLUSTER}, database ', oid, ', table ', cast(cast('{{table}}' as regclass) as oid),
    '{SERVER_START}', extract(epoch from pg_postmaster_start_time()))
from pg_database where datname = current_database()
"""  # noqa: S608  (the parts are constants)
"""Replaces `NAME_SYSTEM` for a login that may not run it.

Staging and production have the same OIDs if one script has set them up. Only the start time tells them apart.
"""

CAN_NAME_SYSTEM = "select has_function_privilege(to_regprocedure('pg_control_system()'), 'execute')"

# The settings last for this transaction, and keep a stricter value. They apply to the insert's own wait.
CLAIM = f"""
insert into {{table}} as marker (key, state)
select :key, 'open'
where (
    select count(set_config(name, cast(ceil(1000 * extract(epoch from least(
        nullif(cast(current_setting(name) as interval), '0'), make_interval(secs => :seconds)))) as text), true))
    from (values ('lock_timeout'), ('idle_in_transaction_session_timeout')) as timeouts (name)
) > 0
and (current_setting('synchronous_commit') <> 'off' or set_config('synchronous_commit', 'on', true) = 'on')
on conflict (key) do update set state = case marker.state when 'open' then 'broken' else marker.state end
returning state, call, result, cast(extract(epoch from created_at) as float8), cast(pg_current_xact_id() as text),
    (pg_identify_object(cast('pg_class' as regclass), tableoid, 0)).identity, ({CAN_NAME_SYSTEM})
"""  # noqa: S608  (both parts are constants)
"""Locks a step's marker, after any transaction that holds it. A committed `open` marker reads as `broken`."""

SET_STATE = """
insert into {table} (key, state) select :key, 'open' where cast(pg_current_xact_id() as text) = :id
on conflict (key) do update set state = :state, call = :call, result = :result, updated_at = clock_timestamp()
returning true
"""
"""An UPDATE would scan a small table, which makes unrelated serializable transactions conflict."""

READ_TRANSACTION = "select cast(pg_current_xact_id_if_assigned() as text)"

# With repeatable read, a purge that the claim waited for shows only as the deleted row.
FIND_PURGE = """
select true from {table} where key in ('', :key) and state <> 'open'
and cast(extract(epoch from created_at) as float8) >= :since
"""


def quote_table(table: str, suffix: str = "") -> str:
    """Return `name` or `schema.name` as SQL. Raise `ValueError` for anything else."""
    if not _TABLE_NAME.fullmatch(table):
        raise ValueError(
            f"the table name {table!r} is invalid; pass `name` or `schema.name`, unquoted, with a name of at most 56 "
            "letters, digits, underscores and hyphens"
        )
    return ".".join(f'"{part}"' for part in f"{table}{suffix}".split("."))


def marker_table_ddl(table: str = DEFAULT_TABLE) -> str:
    """Return the SQL statement that creates the marker table, for the application's migrations.

    It needs PostgreSQL 13 or later. Its triggers record purges, so that a deleted marker is not taken for a step that
    never ran. Workers need `SELECT`, `INSERT` and `UPDATE` on the table. In a Django migration, the operation is
    `RunSQL(marker_table_ddl())`.

    Args:
        table: `name` or `schema.name`. Case is preserved.

    Raises:
        ValueError: The name is invalid.
    """
    return _DDL.format(table=quote_table(table), function=quote_table(table, "_purged"))
