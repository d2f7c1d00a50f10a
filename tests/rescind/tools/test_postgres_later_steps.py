"""A PostgreSQL undo keeps what other steps wrote or rely on, and does not mistake its own writes for theirs."""

import asyncio

import pytest
from temporalio import workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from rescind import Call, Grade, Receipt, RescindPlugin, Saga, SagaReport
from rescind._core.worker.coordination._isolation import StepConflict
from rescind.evidence import Refused
from rescind.ledger import install
from rescind.tools.postgres import MIGRATE, AddColumn, Migrate, add_column, drop_column
from rescind.tools.postgres.migration import migrate_back
from tests.rescind.namespaces import new_namespace
from tests.rescind.tools.postgres_fixtures import run, snapshot
from tests.rescind.tools.postgres_migrations import apply, apply_with_approval

SEED = "INSERT INTO orders VALUES (9, 'seed') ON CONFLICT DO NOTHING", "DELETE FROM orders WHERE id = 9"
TEA = "UPDATE orders SET item = 'x' WHERE id = 1", "UPDATE orders SET item = 'tea' WHERE id = 1"
MILK = "UPDATE orders SET item = 'x' WHERE id = 2", "UPDATE orders SET item = 'milk' WHERE id = 2"
TABLE = "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY)", "DROP TABLE t"
MARKER_TABLE = """
CREATE SCHEMA rescind_marks; CREATE TABLE rescind_marks.rescind_effects (key text, tool text, effect jsonb)
"""


@pytest.mark.parametrize(
    ("setup", "first", "later"),
    [
        ("", SEED, [SEED]),
        (MARKER_TABLE, SEED, [SEED[::-1], SEED]),
        ("", TEA, [(TEA[0], "SELECT 1")]),
        ("", TABLE, [("CREATE TABLE child (id int REFERENCES t)", "DROP TABLE child")]),
        ("", TABLE, [("INSERT INTO t VALUES (1)", "DELETE FROM t")]),
    ],
)
async def test_undo_conflict_names_newest_dependent_migration(database, setup, first, later):
    """The undo changes nothing and identifies the newest such step."""
    run(database, setup)
    receipt = await apply(*first)
    others = [await apply(*step, "residue") for step in later]
    before = snapshot(database)
    with pytest.raises(StepConflict) as raised:
        await migrate_back(receipt)
    assert (raised.value.key, snapshot(database)) == (others[-1].call.key, before)


async def test_later_migrations_changed_other_rows(database):
    """They are no conflict."""
    receipts = [await apply(*step) for step in (TEA, MILK, SEED)]
    assert (await migrate_back(receipts[0])).grade is Grade.EXACT
    assert run(database, "SELECT item FROM orders ORDER BY id") == [("tea",), ("x",), ("seed",)]


async def test_added_column_is_kept_until_dependent_migration_is_undone(database):
    """Neither undo drops the column while the other step needs it."""
    call = Call(
        request=AddColumn(database="app", table="orders", column="n", type="int"), key="k", undo_key="u"
    )
    added = Receipt(call=call, result=await add_column(call))
    later = await apply(
        "ALTER TABLE orders ADD IF NOT EXISTS n int", "ALTER TABLE orders DROP n", "equivalent"
    )
    with pytest.raises(StepConflict):
        await drop_column(added)
    assert (await migrate_back(later)).grade is Grade.NOTHING
    assert (await drop_column(added)).grade is Grade.EXACT


async def test_down_drops_an_empty_table_that_existed(database):
    """The undo would be a conflict, so the step is rejected."""
    run(database, TABLE[0])
    with pytest.raises(Refused, match="did not create"):
        await apply(f"{TABLE[0]}; CREATE TABLE u ()", "DROP TABLE t, u", "equivalent")


@pytest.mark.parametrize("body", ["NEW.at = now()", "INSERT INTO audit VALUES (now())"])
async def test_undo_succeeds_when_trigger_writes_current_time(database, body):
    """The undo runs although it writes another time than its trial did."""
    run(
        database,
        f"""ALTER TABLE orders ADD at timestamptz; CREATE TABLE audit (at timestamptz);
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {body}; RETURN NEW; END';
        CREATE TRIGGER f BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION f()""",
    )
    receipt, _ = await apply_with_approval(*TEA, "equivalent")
    run(database, MILK[0])
    assert (await migrate_back(receipt)).grade is Grade.RESIDUE
    assert run(database, "SELECT item FROM orders ORDER BY id") == [("tea",), ("x",)]


async def test_undo_is_exact_after_later_migration_rebuilds_check_constraint(database):
    """The constraint is printed differently afterwards, but is the same."""
    first = await apply("CREATE TABLE t (s varchar(9) CHECK (s IN ('a', 'b')))", "DROP TABLE t")
    later = await apply("ALTER TABLE t ALTER s TYPE varchar(20)", "ALTER TABLE t ALTER s TYPE varchar(9)")
    assert {(await migrate_back(receipt)).grade for receipt in (later, first)} == {Grade.EXACT}


@workflow.defn(sandboxed=False)
class MigrateUntilCancelled:
    """Keeps its saga open."""

    @workflow.run
    async def run(self, request: Migrate) -> None:
        async with Saga() as saga:
            await saga.step(MIGRATE, request)
            await workflow.wait_condition(lambda: False)


async def wait_for_markers(database, count):
    query = "SELECT count(*) FROM pg_views WHERE schemaname = 'rescind_marks'"
    while run(database, query) != [(count,)]:  # noqa: ASYNC110  (polls the database)
        await asyncio.sleep(0.1)


async def test_undo_conflict_names_dependent_saga_and_is_retried(stack_environment, database):
    """The table stays until both sagas are undone, and no operator is needed."""
    request = Migrate(database="app", name="m", up=TABLE[0], down=TABLE[1])
    install(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
    plugin = RescindPlugin([MIGRATE], ledger=stack_environment["RESCIND_LEDGER_DSN"], sweeping=None)
    address = stack_environment["TEMPORAL_ADDRESS"]
    client = await Client.connect(
        address, namespace=await new_namespace(address, "migrations"), plugins=[plugin]
    )
    async with Worker(client, task_queue="q", workflows=[MigrateUntilCancelled]):
        first = await client.start_workflow(MigrateUntilCancelled.run, request, id="deploy-1", task_queue="q")
        await wait_for_markers(database, 1)
        later = await client.start_workflow(MigrateUntilCancelled.run, request, id="deploy-2", task_queue="q")
        await wait_for_markers(database, 2)
        await first.cancel()
        with pytest.raises(WorkflowFailureError):
            await first.result()
        [step] = (await first.query("rescind_report", result_type=SagaReport)).steps
        assert (step.state, run(database, "TABLE t")) == ("stuck", [])
        assert later.id in step.error
        await later.cancel()
        await wait_for_markers(database, 0)
    assert run(database, "SELECT to_regclass('t')") == [(None,)]
