"""Steps in the application's own PostgreSQL database, which happen exactly once and are undone exactly once."""

from rescind.sql._declaration import TransactionStep, undoable_transaction
from rescind.sql._table import marker_table_ddl

__all__ = ["TransactionStep", "marker_table_ddl", "undoable_transaction"]
