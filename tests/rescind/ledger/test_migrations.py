"""A ledger that was upgraded from any release equals a newly installed one."""

import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from rescind._core.ledger import _connection
from rescind._core.ledger import _install as installer
from rescind._core.ledger._install import build_install_sql, load_sql_scripts
from rescind._core.ledger._old_workers import OLDEST_SERVED_VERSION, PREVIOUS_RELEASE
from rescind._core.ledger._results import EffectAddress
from rescind.ledger import Ledger, install
from tests.compat.released.compare import FOLDER, list_releases
from tests.compat.released.samples import read_compressed
from tests.compat.released.workers import LEDGER_VERSIONS
from tests.rescind.ledger import version_3
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.schema import describe_schema, list_differences
from tests.rescind.ledger.steps import applied, wait_until_blocked
from tests.rescind.sagas import eventually

pytestmark = pytest.mark.ci

DATABASE = "migrated"

DAMAGE = {
    "alter table effect drop column fingerprint": "column effect.fingerprint",
    "alter table effect alter column undo_unmade type bigint": "column effect.undo_unmade",
    "alter table gate alter column past drop default": "column gate.past",
    "alter table saga alter column part drop not null": "column saga.part",
    "alter table effect drop constraint effect_repeat_check": "constraint effect.effect_repeat_check",
    "alter table saga set (fillfactor = 100)": "relation saga",
    "drop index saga_closed; create index saga_closed on saga (started)": "index saga_closed",
    "alter table journal disable trigger append_only": "trigger journal.append_only",
    "alter sequence turn cache 10": "sequence turn",
    "alter view history rename column event to kind": "view history",
    "create or replace function lost_before_image() returns jsonb language sql immutable as 'select null::jsonb'": (
        "function lost_before_image()"
    ),
    "create function missing() returns int language sql as 'select 1'": "function missing()",
    "alter function show(text) reset search_path": "function show(text)",
    "revoke execute on function show(text) from rescind_worker": "function show(text)",
    "grant select on saga to rescind_reader": "relation saga",
    "revoke usage on schema rescind from rescind_reader": "schema rescind",
}


@pytest.fixture(scope="module")
def fresh(server: Server) -> Iterator[dict[str, str]]:
    dsn = server.create_database("fresh")
    install_with_shared_roles(dsn)
    yield describe_schema(dsn)
    server.drop_database("fresh")


@pytest.fixture
def dsn(server: Server) -> Iterator[str]:
    """An empty database."""
    yield server.create_database(DATABASE)
    server.drop_database(DATABASE)


@pytest.fixture
def owner_dsn(server: Server, dsn: str) -> Iterator[str]:
    """A login that can only assume the owner's role."""
    run_sql(dsn, "create role migrator login noinherit in role rescind_owner")
    yield server.dsn(DATABASE, "migrator")
    run_sql(dsn, "drop role migrator")


def run_sql(dsn: str, statements: str) -> None:
    with psycopg.connect(dsn, options="-c search_path=rescind") as connection:
        connection.execute(statements.encode())


def install_with_shared_roles(dsn: str) -> None:
    """Install a new ledger with the owner and the grants that an upgraded one keeps."""
    run_sql(dsn, "create schema rescind authorization rescind_owner")
    install(dsn)
    run_sql(
        dsn,
        "select grant_role_access('rescind_worker', 'worker'), grant_role_access('rescind_reader', 'reader')",
    )


def restore_release(dsn: str, release: str) -> None:
    """Restore a release's ledger with the shared roles, which a new ledger no longer has since 0.5.0."""
    if release == "0.1.0":
        version_3.install(dsn)
        return
    dump = read_compressed(FOLDER / release / "ledger.sql.gz").decode()
    dump, is_separate = re.subn(r" TO rescind_owner_\w+;", " TO rescind_owner;", dump)
    run_sql(dsn, dump.replace(" TO worker;", " TO rescind_worker;") if is_separate else dump)
    if is_separate:
        run_sql(dsn, "select grant_role_access('rescind_reader', 'reader')")


def _format_old_call(function: str, parameter_count: int) -> str:
    return f"rescind.{function}({', '.join(f'${number + 1}' for number in range(parameter_count))})"


def restore_previous_release(dsn: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Restore the previous release's ledger, and let the current client stand in for that release's."""
    monkeypatch.setattr("rescind._core.ledger._connection.VERSION", OLDEST_SERVED_VERSION)
    monkeypatch.setattr(_connection, "_format_call", _format_old_call)
    restore_release(dsn, PREVIOUS_RELEASE)


def count_backends(dsn: str, condition: str) -> int:
    with psycopg.connect(dsn) as connection:
        query = f"select from pg_stat_activity where datname = current_database() and {condition}"
        return connection.execute(query.encode()).rowcount


@pytest.mark.parametrize("release", ["0.1.0", *list_releases("ledger.sql.gz")])
def test_migrated_ledger_equals_fresh_ledger(dsn: str, fresh: dict[str, str], release: str) -> None:
    restore_release(dsn, release)
    if release != list(LEDGER_VERSIONS)[-1]:  # no script may have changed since the latest release
        assert list_differences(describe_schema(dsn), fresh)
    install(dsn)
    assert list_differences(describe_schema(dsn), fresh) == []


def test_concurrent_upgrades_without_superuser_give_fresh_ledger(
    dsn: str, owner_dsn: str, fresh: dict[str, str]
) -> None:
    restore_release(dsn, "0.2.0")
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(install, [owner_dsn] * 3))
    assert list_differences(describe_schema(dsn), fresh) == []


def test_migration_that_omits_a_column_is_detected(dsn: str, fresh: dict[str, str]) -> None:
    restore_release(dsn, "0.2.0")
    scripts = {
        name: script.replace(", add column if not exists is_declared_lossless boolean", "")
        for name, script in load_sql_scripts().items()
    }
    run_sql(dsn, f"set check_function_bodies = off; {build_install_sql(scripts)}")
    assert list_differences(describe_schema(dsn), fresh) == ["column watermark.is_declared_lossless"]


def test_comparison_detects_each_kind_of_difference(dsn: str) -> None:
    install_with_shared_roles(dsn)
    for statement, name in DAMAGE.items():
        before = describe_schema(dsn)
        run_sql(dsn, statement)
        assert name in list_differences(before, describe_schema(dsn)), statement


def test_incomplete_ledger_of_the_same_version_is_completed(dsn: str, fresh: dict[str, str]) -> None:
    """A development build records the version before the version has all its tables and columns."""
    restore_release(dsn, "0.3.0")
    run_sql(dsn, "alter table effect drop conflict_saga; drop table worker_route; drop index saga_closed")
    install(dsn)
    assert list_differences(describe_schema(dsn), fresh) == []


def test_current_ledger_with_another_checksum_is_installed_again(dsn: str, fresh: dict[str, str]) -> None:
    """Each later edit of a script, and the next version, runs this version's migration once more."""
    install_with_shared_roles(dsn)
    run_sql(dsn, "update installed set checksum = 'another'")
    install(dsn)
    assert list_differences(describe_schema(dsn), fresh) == []


def test_upgrade_keeps_the_functions_that_the_previous_releases_workers_call(dsn: str) -> None:
    def list_functions() -> set[str]:
        with psycopg.connect(dsn) as connection:
            rows = connection.execute(
                "select oid::regprocedure::text from pg_proc where pronamespace = 'rescind'::regnamespace"
                " and has_function_privilege('rescind_worker', oid, 'execute')"
            )
            return {re.sub(r"rescind\.|\s", "", name).replace("integer", "int") for (name,) in rows}

    restore_release(dsn, PREVIOUS_RELEASE)
    before = list_functions()
    install(dsn)
    migration = load_sql_scripts()[max(installer._MIGRATIONS)]
    dropped = re.sub(r"rescind\.|\s", "", migration).replace("float8", "doubleprecision")
    dropped = dropped.replace("timestamptz", "timestampwithtimezone")
    assert before
    assert [name for name in before - list_functions() if name not in dropped] == []


def test_upgrade_from_0_5_0_rebuilds_no_table_or_index(dsn: str) -> None:
    """Workers wait for the installation, so its duration must not grow with the ledger."""

    def list_files() -> set[tuple[str, int]]:
        with psycopg.connect(dsn) as connection:
            query = "select relname, relfilenode from pg_class where relnamespace = 'rescind'::regnamespace"
            return set(connection.execute(f"{query} and relkind in ('r', 'i')"))

    restore_release(dsn, "0.5.0")
    before = list_files()
    install(dsn)
    assert before - list_files() == set()


@pytest.mark.parametrize("release", ["0.3.0", "0.5.0"])
def test_released_installer_leaves_current_ledger_unchanged(
    dsn: str, fresh: dict[str, str], release: str, tmp_path: Path
) -> None:
    install_with_shared_roles(dsn)
    program = "import sys, rescind.ledger as ledger; ledger.install(sys.argv[1])"
    finished = subprocess.run(
        [sys.executable, "-c", program, dsn],
        env=os.environ | {"PYTHONPATH": str(FOLDER / f"rescind-{release}.zip")},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "LedgerNotInstalled" in finished.stderr
    assert list_differences(describe_schema(dsn), fresh) == []


async def test_call_that_waits_for_an_upgrade_can_use_renamed_functions(
    dsn: str, owner_dsn: str, fresh: dict[str, str], server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The call is in the old body of `begin` when the installation commits, and continues only after that."""
    restore_previous_release(dsn, monkeypatch)
    scripts = load_sql_scripts() | {"pause": "select pg_advisory_xact_lock(1);"}
    run_sql(
        dsn,
        "create function public.pause() returns trigger language plpgsql as"
        " $$ begin perform pg_advisory_xact_lock(2); return new; end $$;"
        "create trigger pause before insert on saga for each row execute function public.pause();"
        # A retired name, which the old body needs after the trigger.
        "create function open_saga() returns void language sql as ''; alter function open_saga owner to rescind_owner;"
        "create function public.use_retired() returns trigger language plpgsql as"
        " $$ begin perform rescind.open_saga(); return new; end $$;"
        "create trigger use_retired before insert on saga for each row execute function public.use_retired()",
    )
    at = EffectAddress("n/w/run", 0, "w/run/a", (1,))
    async with Ledger(server.dsn(DATABASE, "worker"), connections=1) as ledger:
        with psycopg.connect(dsn, autocommit=True) as control:
            control.execute("select pg_advisory_lock(1), pg_advisory_lock(2)")
            installing = asyncio.create_task(
                asyncio.to_thread(run_sql, owner_dsn, build_install_sql(scripts))
            )
            await eventually(lambda: count_backends(dsn, "wait_event = 'advisory'"))
            calling = asyncio.create_task(applied(ledger, at))
            await eventually(lambda: count_backends(dsn, "wait_event = 'relation'"))
            control.execute("select pg_advisory_unlock(1)")
            await eventually(lambda: installing.done() or count_backends(dsn, "wait_event = 'PgSleep'"))
        await asyncio.gather(calling, installing)
    run_sql(dsn, "drop function public.pause, public.use_retired cascade")
    assert list_differences(describe_schema(dsn), fresh) == []


async def test_upgrade_during_long_read_delays_sagas_only_briefly(
    dsn: str, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The installer gives up its place in the lock queue, so a saga proceeds while a report still reads a table."""
    restore_previous_release(dsn, monkeypatch)
    async with Ledger(server.dsn(DATABASE, "worker"), connections=1) as ledger:
        with psycopg.connect(dsn) as reader:
            reader.execute("select count(*) from rescind.effect")
            installing = asyncio.create_task(asyncio.to_thread(install, dsn))
            await wait_until_blocked(reader, installing)
            await applied(ledger, EffectAddress("n/w/run", 0, "w/run/a", (1,)))
            assert not installing.done()
        assert await installing == installer.VERSION


def test_installation_on_current_ledger_locks_no_table(dsn: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(installer._LOCK_RETRY_OPTIONS, "attempts", 1)
    install(dsn)
    with psycopg.connect(dsn, options="-c search_path=rescind") as writer:
        writer.execute("lock table watermark, saga, effect, gate, journal in row exclusive mode")
        install(f"{dsn}?options=-c%20lock_timeout%3D100")


def test_every_sql_file_is_installed() -> None:
    folder = Path(installer.__file__).with_name("sql")
    assert {path.relative_to(folder).as_posix() for path in folder.rglob("*.sql")} == set(load_sql_scripts())
