"""How a purge runs. `rules/retention.txt` has the reasons to keep a saga, and what remains of a purged one."""

import asyncio
import io
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from rescind.ledger import Ledger, LedgerError, PurgeResult, SagaPurged
from tests.rescind.ledger import steps
from tests.rescind.ledger.contenders import Contender, create_contenders
from tests.rescind.ledger.postgres import Server


@pytest.fixture(scope="module")
async def admin(admin_dsn: str) -> AsyncIterator[Ledger]:
    async with Ledger(admin_dsn) as ledger:
        yield ledger


def namespace_of(saga: Contender) -> str:
    return saga.id.partition("/")[0]


async def purge(admin: Ledger, prefix: str, **options: object) -> PurgeResult:
    return await admin.purge(older_than=timedelta(), prefix=prefix, **options)


async def commit(*sagas: Contender) -> None:
    for saga in sagas:
        await saga.write("account", lock=True)
        await saga.commit()


async def test_only_finished_sagas_are_purged(ledger: Ledger, admin: Ledger) -> None:
    done, undone, *kept = create_contenders(ledger, 9)
    running, sealed, stuck, doubtful, partial, requested, waiting = kept
    await commit(done, requested, waiting, partial)
    await steps.undone(ledger, undone.at("a"))
    await running.write("b")
    await sealed.write("c")
    await sealed.seal()
    await steps.stuck(ledger, stuck.at("a"))
    await steps.in_doubt(ledger, doubtful.at("a"))
    await partial.claim("account")
    assert await waiting.claim() == ("locked", partial.id)
    await admin._execute_with_retry(
        "select rescind.ask($1, 0, rescind.undo_approval_key($1), 'run', 'digest', 1, 600, '{}', '{}')",
        requested.id,
    )
    namespace, progress = namespace_of(done), []

    preview = await purge(admin, namespace, dry_run=True)
    assert len(await ledger.sagas(namespace)) == 9
    result = await purge(admin, namespace, batch_size=1, progress=progress.append)

    reasons = {"unfinished": 3, "unresolved": 2, "undo requested": 1, "locked": 1}
    assert (result.purged, result.kept) == (preview.purged, preview.kept) == (2, reasons)
    assert {1, 2} <= {totals.purged for totals in progress}
    assert {saga.id for saga in await ledger.sagas(namespace)} == {saga.id for saga in kept}
    assert (await ledger.verify(namespace)).differences == []
    assert (await purge(admin, namespace)).purged == 0


async def test_age_counts_from_the_last_change(ledger: Ledger, admin: Ledger) -> None:
    old, changed = create_contenders(ledger, 2)
    await commit(old, changed)
    cutoff = datetime.now(UTC)
    await changed.claim()
    await changed.undo("account")
    assert (await admin.purge(older_than=timedelta.max)).purged == 0
    await admin.purge(older_than=cutoff, prefix=namespace_of(old))
    assert [saga.id for saga in await ledger.sagas(namespace_of(old))] == [changed.id]


@pytest.mark.parametrize(
    "age", [timedelta(days=-1), datetime.fromisoformat("2020-01-01"), datetime(9999, 1, 1, tzinfo=UTC)]
)
async def test_purge_rejects_invalid_age(admin: Ledger, age: timedelta | datetime) -> None:
    with pytest.raises(ValueError, match="time"):
        await admin.purge(older_than=age)


async def test_write_that_waits_for_the_purge(ledger: Ledger, admin_dsn: str) -> None:
    [saga] = create_contenders(ledger, 1)
    await commit(saga)
    with psycopg.connect(admin_dsn) as connection:
        connection.execute("set search_path = rescind")
        connection.execute("select purge_saga(s) from saga as s where id = %s", [saga.id])
        await steps.wait_until_blocked(connection, write := asyncio.ensure_future(saga.begin("account")))
    with pytest.raises(SagaPurged):
        await write


async def test_purge_does_not_wait_for_a_writer(ledger: Ledger, admin: Ledger, admin_dsn: str) -> None:
    [saga] = create_contenders(ledger, 1)
    await commit(saga)
    with psycopg.connect(admin_dsn) as connection:
        connection.execute("select rescind.promote(%s, false)", [saga.id])
        assert (await purge(admin, saga.id)).kept == {"in use": 1}


async def test_only_the_owner_can_purge(ledger: Ledger, server: Server) -> None:
    [saga] = create_contenders(ledger, 1)
    await commit(saga)
    with pytest.raises(LedgerError, match="42501"):
        await purge(ledger, saga.id)
    for role in ("worker", "reader"):
        with psycopg.connect(server.dsn("ledger", role), autocommit=True) as connection:
            for statement in (
                "select rescind.purge_saga(null)",
                "delete from rescind.journal",
                "update rescind.history set event = ''",
                "delete from rescind.purged_sagas",
                "insert into rescind.purged_saga (id) values ('')",
            ):
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    connection.execute(statement)
    assert await ledger.show(saga.id)


async def test_prefix_spares_ids_that_continue_its_last_word(ledger: Ledger, admin: Ledger) -> None:
    [first] = create_contenders(ledger, 1, "customer-1/run")
    namespace = namespace_of(first)
    names = ("customer-1-order/run", "customer-12/run", "customer-1ä/run")
    await commit(first, *(Contender(ledger, f"{namespace}/{name}") for name in names))
    prefix = f"{namespace}/customer-1"

    assert (await admin.export(io.BytesIO(), prefix=prefix)).sagas == 2
    result = await purge(admin, prefix)

    assert (result.purged, result.kept) == (2, {"longer name": 2})
    assert {saga.id.split("/")[1] for saga in await ledger.sagas(namespace)} == {"customer-12", "customer-1ä"}
