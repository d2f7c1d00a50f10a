"""Durable PostgreSQL servers that tests can crash, replicate, promote and put behind PgBouncer.

Every method blocks, so call it through `asyncio.to_thread` while a worker runs in the same process.
"""

import os
import shutil
import signal
import tempfile
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import psutil
import psycopg
import pytest

from rescind.ledger import install
from rescind_dev import postgres
from rescind_dev._temporary import TemporaryPostgres, _start_server, _stop_server
from rescind_dev.ports import LOOPBACK, answers, any_free
from rescind_dev.processes import Program, run
from tests.support.polling import wait_until

WORKER = "worker"


class DurablePostgres(TemporaryPostgres):
    """A server with `fsync=on` and further `name=value` settings. Use it as a context manager."""

    def __init__(self, *settings: str, standby_of: DurablePostgres | None = None) -> None:
        super().__init__(tcp=True, fsync=True)
        self._primary = standby_of
        # With mmap, a killed server leaves nothing in /dev/shm.
        self._options += [f"--{setting}" for setting in ("dynamic_shared_memory_type=mmap", *settings)]

    def __enter__(self) -> Self:
        if self._primary is None:
            return super().__enter__()
        self.directory = Path(tempfile.mkdtemp(prefix="rescind-standby-"))
        with ExitStack() as on_failure:
            on_failure.callback(shutil.rmtree, self.directory)
            account = postgres.account(self.directory)
            postgres.give(self.directory, account)
            command = [str(self._programs / "pg_basebackup"), "--write-recovery-conf", "--no-sync"]
            command += ["--checkpoint=fast", "-d", self._primary.dsn(), "-D", str(self.directory / "data")]
            run(command, self._environment, account=account)
            self.start()
            on_failure.pop_all()
        return self

    def dsn(self, user: str = "postgres", database: str = "postgres") -> str:
        """Return a DSN to which more `name=value` options can be appended."""
        return f"host={LOOPBACK} port={self.port} user={user} dbname={database}"

    def sql(self, *statements: str) -> list[Any]:
        """Run statements as the superuser and return the rows of the last one."""
        with psycopg.connect(self.dsn(), autocommit=True) as connection:
            *_, cursor = [connection.execute(statement.encode()) for statement in statements]
            return [] if cursor.description is None else cursor.fetchall()

    def install_ledger(self) -> str:
        """Install the ledger and return a worker's DSN."""
        install(self.dsn(), workers=[WORKER])
        return self.dsn(WORKER)

    def kill(self) -> None:
        """Send SIGKILL to all of the server's processes. `start` then runs crash recovery."""
        assert self._server is not None
        postmaster = self._server.service.process.process()
        assert postmaster is not None
        postmaster.suspend()  # so that it forks no further backend
        wait_until(lambda: postmaster.status() == psutil.STATUS_STOPPED)
        children = postmaster.children()
        for child in children:
            with suppress(psutil.NoSuchProcess):
                child.kill()
        wait_until(lambda: all(child.status() == psutil.STATUS_ZOMBIE for child in children))
        _stop_server(self._server, signal.SIGKILL)
        self._server = None
        (self.directory / "data" / "postmaster.pid").unlink()  # its last line still reads "ready"


@dataclass(frozen=True)
class ReplicatedLedger:
    """A primary that holds the ledger, and its streaming standby."""

    primary: DurablePostgres
    standby: DurablePostgres

    @property
    def dsn(self) -> str:
        """A worker's multi-host DSN, which selects the server that accepts writes."""
        hosts = f"host={LOOPBACK},{LOOPBACK} port={self.primary.port},{self.standby.port}"
        return f"{hosts} user={WORKER} dbname=postgres target_session_attrs=read-write"

    def stop_replication(self) -> None:
        """Let the standby catch up, then disconnect it. A failover loses later asynchronous commits."""
        [(position,)] = self.primary.sql(
            "select pg_logical_emit_message(true, 'flush', '')", "select pg_current_wal_flush_lsn()::text"
        )
        wait_until(lambda: self.standby.sql(f"select 1 where pg_last_wal_replay_lsn() >= '{position}'"))
        self.standby.sql("alter system set primary_conninfo = ''", "select pg_reload_conf()")
        wait_until(lambda: not self.standby.sql("select 1 from pg_stat_wal_receiver"))

    def fail_over(self, outage_seconds: float = 0) -> None:
        """Kill the primary and, after the outage, promote the standby."""
        self.primary.kill()
        time.sleep(outage_seconds)
        assert self.standby.sql("select pg_promote()") == [(True,)]


@contextmanager
def run_replicated_ledger(*, synchronous: bool = False) -> Generator[ReplicatedLedger]:
    """Run a primary with an installed ledger, and a standby that is streaming from it."""
    with DurablePostgres() as primary:
        primary.install_ledger()
        with DurablePostgres(standby_of=primary) as standby:
            if synchronous:
                primary.sql("alter system set synchronous_standby_names = '*'", "select pg_reload_conf()")
            expected = [("streaming", "sync" if synchronous else "async")]
            wait_until(lambda: primary.sql("select state, sync_state from pg_stat_replication") == expected)
            yield ReplicatedLedger(primary, standby)


@contextmanager
def run_pgbouncer(
    server: DurablePostgres, *, mode: str = "transaction", size: int = 4, track_prepared: bool = False
) -> Generator[str]:
    """Run PgBouncer in front of a server and yield a worker's DSN. `track_prepared` has no effect before 1.21."""
    path = shutil.which("pgbouncer", path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin"]))
    if path is None:
        pytest.skip("PgBouncer is not installed")
    users, config = server.directory / "pgbouncer.users", server.directory / "pgbouncer.ini"
    users.write_text(f'"{WORKER}" ""\n"postgres" ""\n')
    can_track = b"max_prepared_statements" in Path(path).read_bytes()

    def build_program() -> Program:
        port = any_free()
        config.write_text(
            f"[databases]\n* = host={LOOPBACK} port={server.port}\n"
            f"[pgbouncer]\nlisten_addr = {LOOPBACK}\nlisten_port = {port}\nunix_socket_dir =\n"
            f"auth_type = trust\nauth_file = {users}\npool_mode = {mode}\ndefault_pool_size = {size}\n"
            + (f"max_prepared_statements = {200 if track_prepared else 0}\n" if can_track else "")
        )
        account = postgres.account(server.directory)
        return Program("pgbouncer", [path, str(config)], port, lambda: answers(port), {}, account=account)

    pooler = _start_server(build_program, server.directory / "pgbouncer.log")
    try:
        yield f"host={LOOPBACK} port={pooler.program.port} user={WORKER} dbname=postgres"
    finally:
        _stop_server(pooler, signal.SIGKILL)
