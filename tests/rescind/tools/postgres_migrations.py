"""Applies and undoes migrations without a saga, and dumps a database independently of the tool."""

from collections import Counter
from uuid import uuid4

import psycopg

from rescind import Call, Receipt
from rescind._core.protocol._payloads import StepNeedsApproval
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind.tools.postgres.migration import Migrate, migrate

SHOP = """
DROP SCHEMA IF EXISTS public, other, rescind_marks CASCADE; CREATE SCHEMA public; CREATE SCHEMA other;
CREATE TABLE client (id int PRIMARY KEY, name text, phone text, credit numeric(10,2));
INSERT INTO client VALUES (1, 'Ann', '111', 2.75), (2, 'Bo', '222', 4), (3, '', NULL, NULL);
CREATE TABLE other."Note %" (client int REFERENCES client ON DELETE CASCADE, "t" json);
INSERT INTO other."Note %" VALUES (2, '{}'), (2, '{}');
CREATE TABLE event (id int, kind text) PARTITION BY RANGE (id);
CREATE TABLE event_low PARTITION OF event FOR VALUES FROM (0) TO (10);
CREATE TABLE event_high PARTITION OF event DEFAULT;
INSERT INTO event VALUES (1, 'a'), (11, 'b');
CREATE TABLE tag (id serial PRIMARY KEY, label text, at timestamptz DEFAULT now());
INSERT INTO tag (label) VALUES ('a');
CREATE TABLE job (id int);
CREATE FUNCTION clear() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE tag SET label = NULL; RETURN NULL; END';
CREATE CONSTRAINT TRIGGER clear AFTER DELETE ON job INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION clear();
"""


def make_call(up, down="", restores="exact"):
    request = Migrate(database="app", name="m", up=up, down=down, restores=restores)
    return Call(request=request, key=uuid4().hex, undo_key=uuid4().hex)


async def apply(up, down="", restores="exact"):
    call = make_call(up, down, restores)
    return Receipt(call=call, result=await migrate(call))


async def apply_with_approval(up, down="", restores="exact"):
    """Return the receipt, and the reason if an approval was needed."""
    try:
        return await apply(up, down, restores), None
    except StepNeedsApproval as error:
        get_activity_state().approved_reason = str(error)
        try:
            return await apply(up, down, restores), str(error)
        finally:
            get_activity_state().approved_reason = None


def dump_rows(address):
    """Count each table's rows, given as sets of column names with their non-null values."""
    tables = "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND oid >= 16384"
    with psycopg.connect(address) as connection:
        return Counter(
            (table, frozenset((name, repr(value)) for name, value in row.items() if value is not None))
            for (table,) in connection.execute(tables).fetchall()
            for (row,) in connection.execute(f"SELECT to_jsonb(r) FROM ONLY {table} r")
        )
