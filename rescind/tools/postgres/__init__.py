"""PostgreSQL tools for tables, columns and migrations.

To use several databases, give each an alias in the worker's `RESCIND_DATABASES`, and pass that alias as `database`.
Without `RESCIND_DATABASES`, the alias `default` exists if `PGDATABASE`, `PGHOST`, `PGHOSTADDR` or `PGSERVICE` is set.

A step's system is the database's name and OID and the cluster's system identifier, which is left out if the role may
not call `pg_control_system()`. It survives a failover, a physical restore and a new address. After `pg_upgrade` or a
restored dump, only `postgres.migrate` is still undone, because its marker moves with the data; the other tools are
escalated. If a new major version prints a definition differently, as PostgreSQL 16 does for views, the undo is a
conflict.

Each change commits with a marker in the schema `rescind_marks`, which shows only that the step ran. It is therefore
never held against `rescind resolve`. If it is missing, the undo is a conflict while the step's objects are still there.
So is that of a migration which changed only data, unless an earlier attempt of the undo may have committed.

The rest of this text describes `postgres.migrate`. docs/ready-made-tools.md has an example and the main warnings.

**File formats.** To run existing migration files, pass their text as `Migrate(up=..., down=...)`. If one file has both
an up and a down section, pass it as `up` and omit `down`. The tool accepts SQL from Alembic, Prisma, golang-migrate,
Flyway, Diesel, dbmate, goose, sql-migrate, node-pg-migrate and `pg_dump --schema-only`.

The tool runs only that SQL, so it does not update a table of applied migrations, such as `alembic_version`, unless the
SQL does. It rejects a script that cannot run in one transaction, such as one with `CREATE INDEX CONCURRENTLY`.

If a migration has no undo, pass `down="SELECT 1"`, because an empty `down` is rejected. Do not set `restores="exact"`.
A rollback then leaves the migration's changes in place, and reports them as `residue`.

**Scripts.** Matching `BEGIN` and `COMMIT` are accepted, and several blocks become one transaction. The section markers
are `-- migrate:up`, `-- +goose Up`, `-- +migrate Up`, `-- Up Migration` and their counterparts for down, with
`StatementBegin` and `StatementEnd`. A dump's timeout settings and restrict commands are ignored. The following are
rejected with their line, before anything is sent:

- Unmatched `BEGIN` or `COMMIT`, `ROLLBACK`, savepoints, `COPY`, `CONCURRENTLY`, `VACUUM`, and directives that turn the
  transaction off.
- `ALTER DATABASE` and `ALTER SUBSCRIPTION`, whose effects the trial cannot compare.
- Repeated or unknown markers, SQL before the first marker, a bare `-- Down` heading, and a down section that differs
  from `down`.
- `${placeholders}` outside strings, psql commands, and unclosed quotes or comments.
- More than 2,097,152 characters, or parentheses or comments nested more than 10,000 levels deep.

**Trial.** Before it commits `up`, the tool runs `down` in the same transaction, and compares the schema and data with
the original. The result of this trial decides what happens to the migration:

- If `down` restores everything, the migration is committed.
- If `down` fails, takes over 30 seconds, or would be stopped by a conflict in a real undo, the migration is rejected.
- If `down` leaves new objects or rows behind, or a sequence was set back, the migration is rejected if you set
  `restores="exact"`, and is otherwise committed.
- If `down` does not bring back rows or values that existed before, the migration waits for approval.
- If the scripts could change values in a table that is too large to compare, the migration waits for approval.

Because of the trial, `up` and `down` can each run several times. Anything that PostgreSQL cannot roll back, such as a
write through `dblink`, happens each time.

Nothing that `up` left in the session reaches `down`, such as a setting, a temporary table or `currval`. The
undo uses the trial's search path, time zone and similar settings, and at least its limit on scanned rows. A custom
setting that `up` made is an empty string in both. `now()` is the same in `up` and the trial, but later in the undo.

**Loss of data.** If the trial finds an unexpected loss of data, the migration waits for a person's approval, even if
you listed it in `Saga(approved=...)`. The approver sees the loss, such as "all values in the column phone of
public.client". Nothing is committed or locked meanwhile. If the loss has changed by the time of the approval, Rescind
asks again. It does not enforce `restores="exact"` for a migration whose loss was approved. The approval request omits
the other faults of `down`, such as a table that it forgets to drop, so read the script before you approve.

If you expect a migration to lose data, declare that with
`Migrate(..., restores="residue", difference="drops phone numbers")`. The step then needs approval before the trial,
either from a person or through `Saga(approved=...)`. That approval covers any loss, even one that you did not describe.

**Comparison.** Schema objects are compared by name and definition. Data is compared by a 64-bit hash of each value, in
every table that either script writes, including through cascades, triggers, partitions and dynamic SQL. Towards the
limit on scanned rows, a row counts once per kilobyte of uncompressed text, with 80 bytes added for each column. The
step scans each table three times and the undo twice, and the worker keeps 8 bytes per value for each scan. The marker
holds up to about 200 kB of hashes per column, for the data that `down` removes and again for the data that it writes.

**Large tables.** The tables that `up` or `down` writes are locked against writes until the step or undo ends, and also
against reads if the migration alters them. To keep that time short, the tool scans at most 100,000 rows per migration,
and fewer if the rows are wide. Set `RESCIND_MIGRATION_MAX_ROWS` on the worker to change the limit. The step's timeout
of ten seconds must cover the scans, so raise it too, with `MIGRATE.model_copy(update={"timeout": ...})`.

Above the limit, an index, a constraint or a rename needs no approval and is graded as usual. Nor does a new column
without a backfill need approval; its undo checks the column for data, and is `unverified`. A change to existing data
needs approval. Its undo is `unverified`, can overwrite later edits, and runs `down` even if someone has already
restored the data by hand.

**Conflicts.** The undo is a conflict in these cases:

- An object that the migration changes has been altered since, or `down` would drop a newer one, such as an index on an
  added column.
- `down` would delete or overwrite later writes, bring back deleted rows, or set a sequence back over values in use.
  Values that a default such as `now()` has generated for later rows count as writes, but a constant default does not.
- `down` would change values that are already the originals, and other values of the migration are not. Rescind cannot
  tell a partial manual undo from an application that wrote an original value again.
- `down` would drop a table or column that existed before `up`, and no loss was approved.
- A later migration that is still applied changed or relies on the same objects or values. The undo is retried when that
  migration's saga is undone.

**Undo.** Values that `down` converts or moves are not a conflict if running `up` again brings them back. A later
partition is a conflict if `down` would drop its column or index. A later migration is a conflict even if it changed an
object back to the same state, or only found it in place and has a `down` that removes it. One whose scripts change
nothing relies on all rows of the tables that they name. If `up` changed nothing, as with `IF NOT EXISTS`, a `down` that
would change the schema is skipped unless a loss was approved.

**Manual undo.** `down` is skipped if the migration's objects and data are as before `up`, or if its tables were all
dropped. That is `unverified` if the tables have changed in other ways too. A renamed object does not count as dropped.
Restored data is not recognized in a table that is too large to scan, or for a migration of 0.2.0 or earlier.

**Grades.** The undo is graded `exact` only if you set `restores="exact"`. It is at best `equivalent` if columns changed
order, a sequence advanced or a materialized view was refreshed. It is `unverified` after a large table, converted later
writes, or a rare kind of object such as an operator or a role.

**Enum values.** If `down` uses an enum value that `up` adds, PostgreSQL cannot run `down` before the commit. The
migration waits for approval if `up` changes or removes existing data. Otherwise it is rejected with `restores="exact"`,
and committed with an untested `down` without it. You then learn only during a real undo whether `down` fails, takes too
long, causes a conflict or leaves something behind. To have `down` tested, add the enum value in an earlier migration.

**Concurrency.** Reading the schema can wait for DDL on any table, so concurrent migrations may need several attempts.
Writing the marker is DDL and fires the database's event triggers, except those that the migration itself installs.

**Limitations.** Changes to foreign tables, large objects and rows that the role cannot read need approval.
Unrelated writes can cause a conflict if a table has no unique key, or if `down` removes over 10,000 values from a
column. If scanned tables grow to three times the limit on rows, an undo that changes values is a conflict until the
limit is raised. An `up` that ends by removing all that it created is rejected, because it may contain a down section
under an unknown heading.

The tool stores hashes of affected rows in the schema `rescind_marks`. Any database role can use them to test a guess of
a row's key.
"""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.postgres.migration import (
        MIGRATE,
        Migrate,
        Migration,
        find_migration,
        migrate,
        migrate_back,
    )
    from rescind.tools.postgres.tables import (
        ADD_COLUMN,
        RENAME_TABLE,
        TYPE,
        AddColumn,
        AddedColumn,
        Name,
        RenamedTable,
        RenameTable,
        add_column,
        drop_column,
        find_added_column,
        find_renamed_table,
        rename_table,
        rename_table_back,
    )

__all__ = [
    "ADD_COLUMN",
    "MIGRATE",
    "RENAME_TABLE",
    "TYPE",
    "AddColumn",
    "AddedColumn",
    "Migrate",
    "Migration",
    "Name",
    "RenameTable",
    "RenamedTable",
    "add_column",
    "drop_column",
    "find_added_column",
    "find_migration",
    "find_renamed_table",
    "migrate",
    "migrate_back",
    "rename_table",
    "rename_table_back",
]
