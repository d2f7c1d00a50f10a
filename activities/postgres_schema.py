"""PostgreSQL: the steps that change a schema, implemented in `rescind/tools/postgres/`.

- `migrate` runs the SQL `up`, with a trial of `down` before the commit. Its compensation `migrate_back` runs `down`,
  unless that would destroy later changes.
- `add_column` is undone by `drop_column`, unless the column was altered or contains data.
- `rename_table` is undone by `rename_table_back`, unless the table was altered or its old name is taken.

Each commits a marker row in the same transaction as its change. The lookups `find_migration`, `find_added_column` and
`find_renamed_table` read that marker.
"""

from rescind.tools.postgres import (
    ADD_COLUMN,
    MIGRATE,
    RENAME_TABLE,
    AddColumn,
    Migrate,
    RenameTable,
    add_column,
    drop_column,
    find_added_column,
    find_migration,
    find_renamed_table,
    migrate,
    migrate_back,
    rename_table,
    rename_table_back,
)

__all__ = [
    "ADD_COLUMN",
    "MIGRATE",
    "RENAME_TABLE",
    "AddColumn",
    "Migrate",
    "RenameTable",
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
