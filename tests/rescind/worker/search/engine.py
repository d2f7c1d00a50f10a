"""A worker's runtime and a private ledger, with a virtual clock and a state that can be saved and loaded.

`open_engine` patches Rescind's modules permanently, so only the search's own process may call it.
"""

import re
import sys
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, NamedTuple

import psycopg

from rescind import Catalogue
from rescind._core.adapters import _result_checks
from rescind._core.ledger import _install, _pool
from rescind._core.reconciliation import _activities as reconciliation
from rescind._core.worker.coordination import _step_notices
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.ledger import install
from rescind_dev._temporary import TemporaryPostgres
from tests.rescind.worker.search.activities import ask_world

NAMESPACE = "search"

START_TIME = 2_000_000_000
"""The Unix time at which every life starts."""

_SQL_CLOCK = "(timestamptz 'epoch' + nextval('public.clock') * interval '1 microsecond')"
"""Each reading takes a microsecond, so that events keep their order and a slow machine changes nothing."""

_SETTINGS = "-c synchronous_commit=off -c jit=off -c plan_cache_mode=force_generic_plan"
_SAVES_PER_VACUUM = 300


class Snapshot(NamedTuple):
    """The number under which the ledger's rows are saved, the time, and what the worker remembers."""

    number: int = 0
    now: float = 0
    broken_lookups: frozenset[str] = frozenset()


class Engine:
    """What the lives of a process share. `now` is the second of the current life."""

    def __init__(self, runtime: WorkerRuntime, sql: psycopg.Connection, loader: psycopg.Connection) -> None:
        self.runtime, self.sql, self._loader = runtime, sql, loader
        self.now = 0.0
        self._saves = 0
        self._loaded: int | None = None
        names = sql.execute("select tablename from pg_tables where schemaname = 'rescind'").fetchall()
        # A table that already has rows describes the installation.
        self._tables = [name for (name,) in names if not sql.execute(f"table rescind.{name}").fetchone()]
        self._create_snapshot_functions()

    def monotonic(self) -> float:
        """Stand in for `time.monotonic`."""
        return START_TIME + self.now

    async def sleep(self, seconds: float) -> None:
        """Stand in for `asyncio.sleep` between two reads of `state`."""
        self.now += max(seconds, 0)
        self._set_ledger_clock()

    async def execute(self, statement: str, parameters: Sequence[str | None], **_: Any) -> bytes:
        """Stand in for the ledger's pool, because one blocking connection is several times as fast."""
        return self.sql.execute(statement, parameters, prepare=True).fetchone()[0] or b"null"

    def save(self) -> Snapshot:
        self._saves += 1
        self._loaded = self._saves
        self.sql.execute("select save_snapshot($1)", [self._saves])
        if self._saves % _SAVES_PER_VACUUM == 0:
            self.sql.execute("vacuum " + ", ".join(f"rescind.{table}" for table in self._tables))
        return Snapshot(self._saves, self.now, frozenset(self.runtime.broken_lookups))

    def load(self, snapshot: Snapshot) -> None:
        """Return to a saved state, and set the ledger's clock to `now`."""
        if snapshot.number != self._loaded:
            self._loader.execute("select load_snapshot(%s)", [snapshot.number])
        self._loaded = None
        self._set_ledger_clock()
        self.runtime.broken_lookups.clear()
        self.runtime.broken_lookups.update(snapshot.broken_lookups)

    def drop_snapshots(self) -> None:
        self.sql.execute("truncate snapshot")

    def _set_ledger_clock(self) -> None:
        self.sql.execute("select setval('clock', $1)", [round(self.monotonic() * 1e6)])

    def _create_snapshot_functions(self) -> None:
        def for_each_table(template: str, separator: str = ", ") -> str:
            return separator.join(template.format(table) for table in self._tables)

        reload = "delete from rescind.{0}; insert into rescind.{0} select * from unnest(saved.{0});"
        self.sql.execute(f"""
            create unlogged table snapshot (number int primary key, {for_each_table("{0} rescind.{0}[]")});
            alter table snapshot {for_each_table("alter {0} set storage external")};
            create function save_snapshot(int) returns void language plpgsql as $$
            begin
                insert into snapshot select $1, {for_each_table("array(select r from rescind.{0} r)")};
            end $$;
            create function load_snapshot(int) returns void language plpgsql as $$
            declare saved snapshot;
            begin
                select * into saved from snapshot where number = $1;
                {for_each_table(reload, " ")}
            end $$""")


@asynccontextmanager
async def open_engine() -> AsyncGenerator[Engine]:
    """Start a private PostgreSQL with the ledger's SQL, in which only the clock is replaced."""
    scripts = {
        name: re.sub(r"\b(clock_timestamp|now)\(\)", _SQL_CLOCK, script)
        for name, script in _install.load_sql_scripts().items()
    }
    _install.load_sql_scripts = lambda: scripts
    with TemporaryPostgres() as server:
        dsn = f"host={server.directory} user=postgres dbname=postgres"
        without_triggers = f"{_SETTINGS} -c session_replication_role=replica"
        with (
            psycopg.connect(dsn, autocommit=True, cursor_factory=psycopg.RawCursor, options=_SETTINGS) as sql,
            psycopg.connect(dsn, autocommit=True, options=without_triggers) as loader,
        ):
            sql.adapters.register_loader("jsonb", _pool._RawLoader)
            sql.execute(f"create unlogged sequence clock start {START_TIME * 10**6}")
            sql.execute("grant usage on sequence clock to public")  # The ledger has its own role.
            install(dsn)
            closed = WorkerRuntime(Catalogue([]), dsn, connections=1, threads=1)
            async with closed.open_for_worker(NAMESPACE) as runtime:
                engine = Engine(runtime, sql, loader)
                _patch_worker(engine)
                yield engine


def _patch_worker(engine: Engine) -> None:
    async def send_notice(_runtime: Any, _step: Any, text: Any) -> None:
        ask_world.get()("receive_notice", text.key.partition("/")[0])

    async def skip_backoff(*_: Any) -> None:
        """No server holds an activity back."""

    async def skip_last_look(*_: Any) -> None:
        """No server runs a workflow in the background."""

    _step_notices._send = send_notice
    if last_look := sys.modules.get("rescind._core.worker.undo._last_look"):  # Releases up to 0.11.0 lack it.
        last_look._start_workflow = skip_last_look
    reconciliation.skip_backoff = skip_backoff
    engine.runtime.ledger._execute = engine.execute
    _result_checks.asyncio = SimpleNamespace(sleep=engine.sleep)
    timed = (
        "rescind._core.worker.",
        "rescind._core.adapters._result_checks",
        "rescind._core.adapters._setters",
    )
    for name, module in list(sys.modules.items()):
        if name.startswith(timed) and vars(module).get("time") is time:
            module.time = engine
