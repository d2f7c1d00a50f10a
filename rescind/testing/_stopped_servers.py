"""Removes from the test ledger what belongs to Temporal servers that have stopped.

Locks apply across namespaces, and only a saga's own server can show that its workflow has ended. A saga from a test's
temporary server would therefore keep its locks for the rest of the session.
"""

import asyncio
import threading
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import psycopg
from temporalio.client import Client

from rescind._core.plugin._housekeeping import start_observers
from rescind_dev.ports import LOOPBACK, answers

_DELETE_NAMESPACE_SQL = (
    # Journal entries can be deleted only while their saga has a tombstone.
    "insert into rescind.purged_saga (id, state, has_effects, started, n, head)"
    " select id, 'closed', false, started, n, head from rescind.saga where starts_with(id, %(id)s || '/')",
    *(
        f"delete from rescind.{table} where starts_with(saga, %(id)s || '/')"  # noqa: S608  (fixed names)
        for table in ("journal", "gate", "effect", "known_attempt", "purged_effect", "purged_undo")
    ),
    *(
        f"delete from rescind.{table} where starts_with(id, %(id)s || '/')"  # noqa: S608  (fixed names)
        for table in ("saga", "purged_saga")
    ),
    # Every time-skipping server gives its namespace the same ID.
    *(
        f"delete from rescind.{table} where namespace = %(id)s"  # noqa: S608  (fixed names)
        for table in ("verified_namespace", "worker_route", "watermark", "saga_task_queue")
    ),
)


class _ServerTracker:
    """Knows the local servers on which this process has run workers. It is also a pytest plugin."""

    def __init__(self, dsn: str) -> None:
        self._dsn = dsn
        self._lock = threading.Lock()
        self._namespaces: set[tuple[int, str]] = set()  # a server's port, and a namespace ID

    async def add_server(self, client: Client, namespace_id: str) -> None:
        await asyncio.to_thread(self.forget_stopped)
        host, _, port = client.service_client.config.target_host.rpartition(":")
        if host in (LOOPBACK, "localhost") and answers(int(port)):
            with self._lock:
                self._namespaces.add((int(port), namespace_id))

    def pytest_runtest_setup(self) -> None:
        """Look between tests as well, because the next server may have the same port."""
        self.forget_stopped()

    def forget_stopped(self) -> None:
        with self._lock:
            running = {(port, name) for port, name in self._namespaces if answers(port)}
            for namespace_id in {name for _, name in self._namespaces} - {name for _, name in running}:
                with psycopg.connect(self._dsn) as connection:
                    for statement in _DELETE_NAMESPACE_SQL:
                        connection.execute(statement.encode(), {"id": namespace_id})
            self._namespaces = running


@contextmanager
def forget_stopped_servers(dsn: str, pytest_plugins: Any) -> Generator[None]:
    """During the block, delete a local server's sagas from this ledger once that server has stopped."""
    tracker = _ServerTracker(dsn)
    start_observers.append(tracker.add_server)
    pytest_plugins.register(tracker)
    try:
        yield
    finally:
        pytest_plugins.unregister(tracker)
        start_observers.remove(tracker.add_server)
        tracker.forget_stopped()
