"""A step happens once and is undone once, or is escalated, whatever happens to its connection or its database."""

import asyncio
import dataclasses
import json
import os
import socket
import threading
from collections.abc import AsyncGenerator, AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from itertools import count
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import create_engine
from sqlalchemy.orm import Session
from temporalio.client import WorkflowFailureError
from temporalio.testing import ActivityEnvironment
from temporalio.worker import Worker

from rescind import Grade, Outcome
from rescind.sql import marker_table_ddl, undoable_transaction
from tests.rescind.sagas import Handle, eventually, until
from tests.rescind.sql.bank import BANK, SCHEMA, STEPS, Debit, execute
from tests.rescind.sql.conftest import CLIENTS, GRANTS, Site, every_client
from tests.support.databases import create_database
from tests.support.faults import Fault
from tests.support.faults.postgres import PostgresFaults
from tests.support.postgres_cluster import DurablePostgres, run_pgbouncer

pytestmark = pytest.mark.release

LOCK_WAITS = (
    "select pid from pg_stat_activity where wait_event_type = 'Lock' and datname = current_database()"
)
every_isolation = pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])


@pytest.fixture
async def faults(site: Site) -> AsyncIterator[PostgresFaults]:
    async with PostgresFaults(site.admin, {"change": "update accounts"}) as proxy:
        yield proxy


async def until_lock_wait(site: Site) -> None:
    await until(lambda: asyncio.to_thread(site.sql, LOCK_WAITS))


async def assert_undone(site: Site, handle: Handle) -> None:
    report = (await handle.result()).report
    assert (report.outcome, Grade.UNVERIFIED in report.grades, site.balance) == (Outcome.UNDONE, False, 100)


@asynccontextmanager
async def hold_commit(
    site: Site, faults: PostgresFaults, fault: Fault, *, reconnects: bool = False, **plan
) -> AsyncGenerator[Handle]:
    """Run the block while a new saga's COMMIT is at the proxy's gate. Then cut its connection."""
    connections = []

    async def note_connection(db) -> None:
        connections.append((await (await db.connection()).get_raw_connection()).driver_connection)

    def refuse_once():
        BANK.client = client
        raise ConnectionRefusedError

    BANK.hooks["do"], faults.late = [note_connection], 600
    await faults.plan("change", [fault])
    handle = await site.start(**plan)
    await faults.held(within=120)
    yield handle
    if not reconnects:  # so that the attempt cannot read its own outcome
        client, BANK.client = BANK.client, refuse_once
    with socket.socket(fileno=os.dup(connections[0].fileno())) as duplicate:
        duplicate.shutdown(socket.SHUT_RDWR)


@every_client
async def test_connection_cut_after_commit_repeats_nothing(site: Site, faults, kind: str) -> None:
    await site.use(kind, faults.through(site.dsn))
    await faults.plan("change", [Fault.DROP_AFTER, Fault.ERROR_AFTER])
    await assert_undone(site, await site.start(attempts=1))
    assert (BANK.calls, [call.acted for call in faults.calls()]) == (["do", "undo"], [True, True])


@every_isolation
@pytest.mark.parametrize("attempts", [1, 3], ids=["lookup", "retry"])
async def test_commit_that_outlives_its_attempt_is_waited_for(site: Site, faults, level, attempts) -> None:
    await site.use("async sessions", faults.through(site.dsn), isolation_level=level)
    async with hold_commit(site, faults, Fault.HANG_BEFORE, attempts=attempts) as handle:
        pass
    await until_lock_wait(site)
    await faults.release()
    await assert_undone(site, handle)
    assert ((await handle.result()).balance, BANK.calls) == (70, ["do", "undo"])


async def test_undo_is_verified_although_no_lookup_saw_the_step(site: Site) -> None:
    def connect():
        if next(numbers) == 1:  # the first connection names the system
            raise ConnectionRefusedError
        return pool

    handle, numbers = await site.start_applied(), count()
    pool, BANK.client = BANK.client, connect
    await handle.signal(Debit.release)
    await assert_undone(site, handle)


async def test_server_ends_transaction_whose_commit_never_arrives(site: Site, faults) -> None:
    await site.use("async pool", faults.through(site.dsn))
    faults.late = 600
    await faults.plan("change", [Fault.HANG_BEFORE])
    handle = await site.start(attempts=1, seconds=2)
    await handle.result()
    await faults.clear()
    assert (await site.sagas.states(handle), site.balance) == (["absent"], 100)


async def test_attempt_that_connects_after_the_fence_does_nothing(site: Site, stack_environment) -> None:
    """Every lookup that can settle a step follows this fence in the ledger."""
    gate, numbers = asyncio.Event(), count()

    async def connect():
        if next(numbers) == 1:  # the first connection names the system
            await gate.wait()
        return pool

    pool, BANK.client = BANK.client, connect
    handle = await site.start(attempts=1, waits=True)
    await site.until_state(handle, "intended")
    with psycopg.connect(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as ledger:
        fence = "update rescind.effect set fenced = true where saga = %s"
        ledger.execute(fence, [await site.sagas.saga_id(handle)])
    gate.set()
    await site.until_state(handle, "absent")
    await handle.terminate()
    assert (BANK.calls, site.balance) == ([], 100)


@pytest.mark.parametrize("kind", ["engine", "async pool"])
async def test_call_that_cannot_finish_ends_without_effect(site: Site, kind: str) -> None:
    """Nothing can interrupt the synchronous function, except the server's lock timeout."""
    await site.use(kind)
    with psycopg.connect(site.admin) as holder:
        holder.execute("update accounts set cents = cents")
        handle = await site.start(attempts=1, seconds=2)
        await handle.result()
    assert (await site.sagas.states(handle), site.balance) == (["absent"], 100)


async def test_deadlock_and_serialization_failure_use_no_attempt(site: Site) -> None:
    async def write_changed_row(db) -> None:
        site.sql("update tickets set seat = 2")
        await execute(db, "update tickets set seat = 3")

    async def deadlock(db) -> None:
        script = "set deadlock_timeout = '1h'; update tickets set seat = 4; select from accounts for update"
        other.submit(site.sql, script)
        await until_lock_wait(site)
        await execute(db, "update tickets set seat = 5")

    site.sql("insert into tickets (seat) values (1)")
    await site.use("async sessions", isolation_level="REPEATABLE READ")
    BANK.hooks["do"] = [write_changed_row, deadlock]
    with ThreadPoolExecutor(1) as other:
        ended = await site.run(attempts=1, ending="commit")
    assert (ended.balance, site.balance, site.sql("select seat from tickets")) == (70, 70, [(4,)])


def test_unrelated_serializable_steps_do_not_conflict(site: Site) -> None:
    def wait_for_others(db: Session) -> None:
        calls.append(db)
        if len(calls) <= barrier.parties:
            barrier.wait(120)

    def run(number: int) -> None:
        environment = ActivityEnvironment()
        environment.info = dataclasses.replace(environment.info, activity_id=str(number))
        environment.run(step.do)

    calls, barrier = [], threading.Barrier(2)
    settings = conninfo_to_dict(site.dsn)
    engine = create_engine("postgresql+psycopg://", connect_args=settings, isolation_level="SERIALIZABLE")
    site.stack.callback(engine.dispose)
    step = undoable_transaction(engine, wait_for_others, undo=wait_for_others, detect_conflicts=False)
    site.sql("insert into rescind_steps values ('earlier', 'applied'); analyze rescind_steps")
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(run, range(2)))
    assert len(calls) == 2


async def test_reset_repeats_nothing(site: Site) -> None:
    handle = await site.sagas.reset(await site.start_applied(), before_activity=1)
    await handle.signal(Debit.release)
    await handle.result()
    assert (BANK.calls, site.balance) == (["do", "undo"], 100)


@pytest.mark.parametrize(
    ("purge", "level", "reconnects"),
    [
        ("delete from", "READ COMMITTED", True),
        ("delete from", "REPEATABLE READ", False),
        ("truncate", "READ COMMITTED", False),
    ],
)
async def test_purged_marker_is_not_taken_for_an_absent_step(
    site: Site, faults, purge, level, reconnects
) -> None:
    await site.use("async sessions", faults.through(site.dsn), isolation_level=level)
    with psycopg.connect(site.admin) as purger:
        async with hold_commit(site, faults, Fault.HANG_AFTER, reconnects=reconnects, attempts=1) as handle:
            purger.execute(f"{purge} rescind_steps")
        await until_lock_wait(site)
    await site.until_state(handle, "in_doubt")
    assert (BANK.calls, site.balance) == (["do"], 70)


async def test_undo_of_purged_step_is_escalated_and_later_steps_are_not(site: Site, faults) -> None:
    await site.use("async sessions", faults.through(site.dsn))
    handle = await site.start_applied()
    site.sql("delete from rescind_steps where updated_at < now()")
    await handle.signal(Debit.release)
    await site.until_state(handle, "stuck")
    assert (BANK.calls, site.balance) == (["do"], 70)

    async with hold_commit(site, faults, Fault.HANG_BEFORE, attempts=1) as later:
        pass
    site.sql("select pg_terminate_backend(pid) from pg_locks where relation = 'accounts'::regclass")
    await later.result()
    assert (await site.sagas.states(later), site.balance) == (["absent"], 70)


async def test_lookup_in_another_database_concludes_nothing(site: Site, faults, stack_environment) -> None:
    other, _ = create_database(stack_environment)
    with psycopg.connect(other) as db:
        db.execute(SCHEMA + marker_table_ddl())
    await site.use("async sessions", faults.through(site.dsn))
    async with hold_commit(site, faults, Fault.HANG_AFTER) as handle:
        BANK.client = lambda: psycopg.AsyncConnection.connect(other)
    await site.until_state(handle, "in_doubt")
    assert (BANK.calls, site.balance) == (["do"], 70)


async def test_copy_of_the_database_counts_only_once_it_is_declared_moved(site: Site, connect_app) -> None:
    async def run_worker(**options) -> Worker:
        client = await connect_app(**options)
        return Worker(client, task_queue=queue, workflows=[Debit], activities=STEPS["async"].activities)

    await site.stack.aclose()
    BANK.client = lambda: psycopg.AsyncConnection.connect(site.admin)
    site.sagas.task_queue = queue = uuid4().hex
    async with await run_worker():
        handle = await site.start_applied()
        site.admin = site.copy_database()
        await handle.signal(Debit.release)
        with pytest.raises(WorkflowFailureError):
            await handle.result()
    (effect,) = (await site.sagas.view(handle)).effects
    assert (effect.state, site.balance) == ("stuck", 70)

    entry = effect.error.partition("RESCIND_MOVED_SYSTEMS='")[2].partition("'")[0]
    async with await run_worker(moved_systems=json.loads(entry)):
        await site.run_command("retry", handle.id, "debit_async#1")
        await site.until_state(handle, "undone")
    assert site.balance == 100


async def test_replica_concludes_nothing_until_it_is_promoted(site: Site) -> None:
    def connect():
        connections.append(site.admin)
        return psycopg.AsyncConnection.connect(site.admin)

    with DurablePostgres() as primary:
        primary.sql(SCHEMA + marker_table_ddl())
        BANK.client, site.admin, connections = connect, primary.dsn(), []
        handle = await site.start_applied()
        with DurablePostgres(standby_of=primary) as standby:
            site.admin = standby.dsn()
            assert (await site.run(attempts=1)).error == "ReadOnlySqlTransaction"
            connections.clear()
            await handle.signal(Debit.release)
            await eventually(lambda: len(connections) > 3)  # the undo's second attempt has begun
            assert (await site.sagas.states(handle), BANK.calls) == (["undoing"], ["do"])
            standby.sql("select pg_promote()")
            await assert_undone(site, handle)


async def test_steps_work_through_pgbouncer_and_a_crash(site: Site) -> None:
    async def crash(_: object) -> None:
        await asyncio.to_thread(server.kill)
        await asyncio.to_thread(server.start)

    with DurablePostgres() as server:
        server.sql("create role worker login", SCHEMA + marker_table_ddl() + GRANTS)
        site.admin = server.dsn()
        with run_pgbouncer(server, size=2) as dsn:
            for kind in CLIENTS:
                await site.use(kind, dsn, connect_args=conninfo_to_dict(dsn) | {"prepare_threshold": None})
                ended = await asyncio.gather(*(site.run(cents=cents) for cents in range(1, 7)))
                assert ({each.report.outcome for each in ended}, site.balance) == ({Outcome.UNDONE}, 100)
            assert site.sql("select distinct state from rescind_steps") == [("undone",)]
            with psycopg.connect(dsn) as next_client:
                assert next_client.execute("show lock_timeout").fetchone() == ("0",)
            await site.stack.aclose()
        site.step, BANK.hooks["do"] = "async", [crash]
        BANK.client = lambda: psycopg.AsyncConnection.connect(server.dsn())
        assert ((await site.run(ending="commit")).balance, site.balance) == (70, 70)
