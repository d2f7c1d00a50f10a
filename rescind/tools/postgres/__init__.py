"""PostgreSQL tools for tables, columns and migrations."""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.postgres.migration import MIGRATE, Migrate, Migration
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
    "find_renamed_table",
    "rename_table",
    "rename_table_back",
]
