"""Finds the server-wide roles through which releases before 0.5.0 gave access to every ledger."""

import psycopg

from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._pool import ConnectionPool, PooledConnection

SHARED_ROLES = ("rescind_owner", "rescind_worker", "rescind_reader")

_QUERY = f"""
select rolname::text, array(
    select pg_get_userbyid(member)::text from pg_auth_members where roleid = r.oid group by 1 order by 1)
from pg_roles as r, pg_namespace
where nspname = 'rescind' and rolname in {SHARED_ROLES}
    and (r.oid = nspowner or r.oid in (select grantee from aclexplode(nspacl)))
order by 1"""  # noqa: S608  (constants only)


async def describe_shared_roles(dsn: str) -> str | None:
    """Name the shared roles that own the ledger or have access to it, and their members. Return None if none does."""

    async def fetch(connection: PooledConnection) -> dict[str, list[str]]:
        return dict(await (await connection.execute(_QUERY.encode())).fetchall())

    try:
        roles = await ConnectionPool(dsn, 1).run(fetch)
    except psycopg.Error as error:
        raise LedgerUnavailable(f"The ledger's database cannot be reached: {error}.", ran=False) from error
    if not roles:
        return None
    names = [f"{role} ({', '.join(members) or 'no members'})" for role, members in roles.items()]
    return f"the server's other ledgers may share these roles with this one: {', '.join(names)}"
