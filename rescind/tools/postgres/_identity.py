"""Names the database that an alias leads to, so that "no marker" counts only in the database that the step changed.

The name comes from the server and not from the address. It survives a failover, a pooler, other credentials and a
physical restore.
"""

from typing import LiteralString, Protocol

from rescind.tools.postgres._migration_models import Migrate, MigrationMarker
from rescind.tools.postgres._transaction import Cursor, fetch_one, open_read_only, search_markers

_DATABASE_QUERY: LiteralString = """
SELECT datname, oid::bigint, has_function_privilege('pg_catalog.pg_control_system()', 'EXECUTE')
FROM pg_database WHERE datname = current_database()
"""


class _DatabaseRequest(Protocol):
    @property
    def database(self) -> str: ...


async def identify_database(request: _DatabaseRequest) -> str:
    """Return the database's name, its OID and its cluster's system identifier. A restored dump has another."""
    async with open_read_only(request.database) as cursor:
        return await read_identity(cursor)


async def identify_migrated_database(request: Migrate) -> str:
    """Return the name that `read_migration_identity` gives to the request's database."""
    async with open_read_only(request.database) as cursor:
        return await read_migration_identity(cursor, request)


async def read_migration_identity(cursor: Cursor, request: Migrate) -> str:
    """Identify the database as this migration's marker does, if it has one and the database has kept its name.

    A dump or an upgrade carries the marker into a new cluster. The undo still works there, because it uses no OIDs.
    """
    current = await read_identity(cursor)
    for marker in await search_markers(cursor, request.name, MigrationMarker):
        recorded = marker.trial.system if marker.trial and marker.name == request.name else None
        if recorded and recorded.rpartition(" (")[0] == current.rpartition(" (")[0]:
            return recorded
    return current


async def read_identity(cursor: Cursor) -> str:
    """Return the name of this database. Recorded OIDs have a meaning only while it stays the same."""
    name, oid, can_read_cluster = await fetch_one(cursor, _DATABASE_QUERY)
    cluster = "unknown"
    if can_read_cluster:  # granted to every role, but an administrator can revoke it
        (cluster,) = await fetch_one(cursor, "SELECT system_identifier FROM pg_catalog.pg_control_system()")
    # Stored and compared.
    return f"PostgreSQL database {name} (OID {oid}, cluster {cluster})"
