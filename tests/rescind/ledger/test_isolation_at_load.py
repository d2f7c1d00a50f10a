"""Locks, restart checks and conflict detection read the rows that concern a saga, and not the whole ledger."""

import psycopg
import pytest
from psycopg.types.json import Jsonb

from benchmarks.ledger_at_load import populate_ledger
from rescind._core.ledger._values import to_resource_path
from rescind.ledger import install
from tests.rescind.ledger.postgres import Server

HOT = to_resource_path("ns", "crm/hot")

NEIGHBOURS = (
    "insert into resource_use select key, %(hot)s, nextval('turn') from effect",
    "insert into resource_lock select id, %(hot)s, 'hot', 'released' from saga",
    "insert into resource_lock select id, left(%(hot)s, 17) || left(md5(id), 16) || '/', 'own', 'held' from saga",
    "insert into lock_request select saga, 'locks', path, name, 1, now(), 'infinity'"
    " from resource_lock where name = 'own'",
    "insert into workflow_owner select workflow_of(id), id from saga",
    "analyze",
)
ONE_SAGA = (
    "earlier_outcomes(%(saga)s)",
    "poll_request(%(saga)s, 'locks')",
    "begin_step(%(saga)s, 0, %(saga)s, '{1}', 'tool', 1, 'never', '', '{}', 9, 'run', null, %(options)s)",
    "finish(%(saga)s, %(saga)s, '{1}', 1, 'applied', '{}', true, false, 0, null, '{\"fingerprint\": \"f\"}')",
    "undo_begin(%(saga)s, 0, %(saga)s, '{1}', 9, true, '{}')",
    "undo_finish(%(saga)s, %(saga)s, 1, 'undone', '{}', null)",
)


@pytest.mark.release
def test_rows_that_a_locked_step_and_its_undo_read(server: Server) -> None:
    install(dsn := server.create_database("neighbours"))
    populate_ledger(dsn, 2000, running=2000)
    with psycopg.connect(dsn, options="-c search_path=rescind") as connection:
        for statement in NEIGHBOURS:
            connection.execute(statement, {"hot": HOT})
    isolation = {"resources": [HOT], "locks": {HOT: "hot"}, "detects_conflicts": True}
    values = {"saga": "ns/order-2000-new/run", "options": Jsonb({"isolation": isolation})}
    with psycopg.connect(dsn, options="-c plan_cache_mode=force_generic_plan") as connection:
        results = [
            connection.execute(f"select rescind.{call}".encode(), values).fetchone() for call in ONE_SAGA
        ]
        heavily_read = connection.execute(
            "select relname, pg_stat_get_xact_tuples_returned(oid) from pg_class"
            " where relnamespace = 'rescind'::regnamespace and pg_stat_get_xact_tuples_returned(oid) > 200"
        ).fetchall()
    assert results[-1] == ({"state": "undone"},)
    assert heavily_read == []
