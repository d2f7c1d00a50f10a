"""PostgreSQL: the steps that change a schema, implemented in `rescind/tools/postgres/`.

Each commits a marker row in the same transaction as its change, so its lookup only has to read the marker.
"""

from activities._ready_made import use_tool
from rescind.tools import postgres
from rescind.tools.postgres.migration import Migrate, find_migration, migrate, migrate_back
from rescind.tools.postgres.tables import (
    AddColumn,
    RenameTable,
    add_column,
    drop_column,
    find_added_column,
    find_renamed_table,
    rename_table,
    rename_table_back,
)

__all__ = ["ADD_COLUMN", "MIGRATE", "RENAME_TABLE", "AddColumn", "Migrate", "RenameTable"]

MIGRATE = use_tool(
    postgres.MIGRATE,
    forward=migrate,  # runs the SQL `up`, with a trial of `down` before the commit
    compensate=migrate_back,  # runs `down`, unless that would destroy later changes
    lookup=find_migration,
)

ADD_COLUMN = use_tool(
    postgres.ADD_COLUMN,
    forward=add_column,
    compensate=drop_column,  # unless the column was altered or contains data
    lookup=find_added_column,
)

RENAME_TABLE = use_tool(
    postgres.RENAME_TABLE,
    forward=rename_table,
    compensate=rename_table_back,  # unless the table was altered or its old name is taken
    lookup=find_renamed_table,
)
