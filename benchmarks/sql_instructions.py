"""Counts the instructions that PostgreSQL runs for a saga, by replaying a worker's statements under callgrind.

A worker on so slow a server would time out and poll. The replay has one connection, and a new ledger of the version
that sent the statements. Instructions in the kernel and in background processes are not counted.
"""

import os
import re
import secrets
import shutil
import tempfile
import threading
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeAlias

import psycopg

from rescind.ledger import install
from rescind_dev import ports, postgres
from rescind_dev.processes import Program, launch

Statement: TypeAlias = tuple[Any, Any]
"""A query and its parameters."""

_MARK = "pg_conf_load_time"
"""Callgrind writes out its count whenever this function is entered. The ledger never calls it."""

_READ_JOURNALS_SQL = "select saga, string_agg(event::text, ' ' order by n) from rescind.journal group by saga"


@dataclass(frozen=True)
class Recording:
    """The statements of a worker's start and its first saga, and those of each further saga."""

    warm_up: Sequence[Statement]
    sagas: Sequence[Sequence[Statement]]


def has_valgrind() -> bool:
    """Return whether instructions can be counted on this machine."""
    return shutil.which("valgrind") is not None


def count_instructions(recordings: Mapping[str, Recording], recorded_dsn: str) -> dict[str, int]:
    """Return the instructions of each recording's cheapest saga. Another may have had to split or prune a page."""
    with tempfile.TemporaryDirectory(prefix="instructions-") as name:
        folder, port, password = Path(name), ports.any_free(), secrets.token_hex()
        admin_dsn, worker_dsn = (
            postgres.dsn(port, login, password, "ledger") for login in (postgres.ADMIN, postgres.LEDGER_LOGIN)
        )
        postgres.create(folder, password, os.environ)
        server = postgres.program(folder, port, password, os.environ, {})
        with _run_server(server, folder):
            install(admin_dsn, workers=[postgres.LEDGER_LOGIN])
        dumps = folder / "postgres" / "callgrind"
        callgrind = ["valgrind", "--tool=callgrind", "--vgdb=no", f"--dump-before={_MARK}"]
        command = [*callgrind, f"--callgrind-out-file={dumps}.%p", *server.command, "-c", "autovacuum=off"]
        with (
            _run_server(replace(server, command=command), folder),
            psycopg.connect(
                worker_dsn, autocommit=True, prepare_threshold=None, cursor_factory=psycopg.RawCursor
            ) as connection,
        ):
            counts: dict[str, int] = {}
            for title, recording in recordings.items():
                _replay(connection, recording.warm_up, dumps)
                counts[title] = min(_replay(connection, saga, dumps) for saga in recording.sagas)
            if differing := _read_journals(admin_dsn) - _read_journals(recorded_dsn):
                raise RuntimeError(f"the replay wrote other journals, so nothing was counted: {differing}")
    return counts


@contextmanager
def _run_server(program: Program, folder: Path) -> Generator[None]:
    server = launch(program, folder / "postgres.log")
    try:
        server.wait_until_ready(threading.Event())
        yield
    finally:
        server.let_go()
        server.wait_until_gone()


def _replay(connection: psycopg.Connection, statements: Sequence[Statement], dumps: Path) -> int:
    if not statements:
        return 0
    for query, parameters in statements:
        connection.execute(query, parameters)
    connection.execute(f"select {_MARK}()")
    [dump] = dumps.parent.glob(f"{dumps.name}.{connection.info.backend_pid}.*")
    [total] = re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)
    dump.unlink()
    return int(total)


def _read_journals(dsn: str) -> set[tuple[Any, ...]]:
    with psycopg.connect(dsn) as admin:
        return set(admin.execute(_READ_JOURNALS_SQL))
