"""The backend process. It runs the servers, enforces the retention, and exits when unused or when a server exits.

Usage: `python -m rescind.mcp._backend._process FOLDER`, with the locked process file as standard input.
"""

import asyncio
import base64
import fcntl
import logging
import os
import secrets
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import IO

import psycopg
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client

from rescind.ledger import Ledger, install
from rescind.mcp._backend._files import BackendFiles, BackendUnavailableError, Endpoints, try_lock
from rescind.mcp._backend._settings import read_idle_timeout, read_retention
from rescind.mcp._records import UpstreamFolder, format_workflow_prefix, list_upstream_ids
from rescind.reconciliation import ensure_search_attributes
from rescind_dev import settings
from rescind_dev.durable import DurableServers, write_durably
from rescind_dev.postgres import LEDGER_LOGIN

_LOG = logging.getLogger("rescind.mcp._backend")

_POLL_SECONDS = 0.25
_PURGE_INTERVAL = timedelta(hours=1)
# Undo needs only the ledger, so Temporal need not keep histories longer. It rejects less than an hour.
_MIN_HISTORY_RETENTION = timedelta(hours=1)
_MAX_HISTORY_RETENTION = timedelta(days=30)


def run_backend(files: BackendFiles) -> None:
    """Run the backend until it is no longer needed. If it does not start, leave the reason in the failure file."""
    with ExitStack() as stack:
        try:
            servers = stack.enter_context(_build_servers(files))
            endpoints = _prepare_servers(files, servers)
            published = stack.enter_context(_publish(files, endpoints))
        except Exception as error:  # noqa: BLE001  (users need the reason, whatever it is)
            _LOG.exception("The backend did not start")
            write_durably(files.failure, f"{error} (Log: {files.log})")
            return
        _LOG.info("Ready; Temporal is at %s", endpoints.temporal)
        threading.Thread(target=asyncio.run, args=[_keep_purging(files, endpoints)], daemon=True).start()
        with files.users.open("a") as users:
            _LOG.info("Stopping: %s", _wait_for_reason_to_stop(servers, users, published))
            published.close()  # before a new user can register, so that it waits for the next process


def _build_servers(files: BackendFiles) -> DurableServers:
    if files.initialized.exists() and not files.keys.exists():
        raise BackendUnavailableError(
            f"The encryption keys in {files.keys} are missing, and the history cannot be read without them. Restore "
            f"the file from a backup, or delete {files.root} to start with an empty history."
        )
    retention = min(max(read_retention(files), _MIN_HISTORY_RETENTION), _MAX_HISTORY_RETENTION)
    return DurableServers(
        files.root, retention_seconds=int(retention.total_seconds()), is_new=not files.keys.exists()
    )


def _prepare_servers(files: BackendFiles, servers: DurableServers) -> Endpoints:
    variables = settings(servers.description)
    install(variables["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    asyncio.run(_register_search_attributes(variables["TEMPORAL_ADDRESS"]))
    if not files.keys.exists():
        write_durably(files.keys, f"user:{_generate_key()} digest:{_generate_key()}\n")
    if not files.initialized.exists():
        write_durably(files.initialized, "")
    return Endpoints(
        temporal=variables["TEMPORAL_ADDRESS"],
        ledger_dsn=_require_scram(variables["RESCIND_LEDGER_DSN"]),
        admin_dsn=_require_scram(variables["RESCIND_LEDGER_ADMIN_DSN"]),
        keys=files.keys.read_text(),
    )


async def _register_search_attributes(address: str) -> None:
    await ensure_search_attributes(await Client.connect(address))


def _generate_key() -> str:
    return base64.b64encode(secrets.token_bytes(32)).decode()


def _require_scram(dsn: str) -> str:
    """Keep the password from a program that takes over the port after a crash and asks for it in plain text."""
    return f"{dsn}&require_auth=scram-sha-256" if psycopg.pq.version() >= 160000 else dsn


@contextmanager
def _publish(files: BackendFiles, endpoints: Endpoints) -> Generator[IO[str]]:
    """Make the endpoints visible, complete and already locked. Closing the file withdraws them."""
    with tempfile.NamedTemporaryFile("w", dir=files.root, delete=False) as file:
        file.write(endpoints.model_dump_json())
        file.flush()
        fcntl.flock(file, fcntl.LOCK_EX)
        Path(file.name).replace(files.endpoints)
        yield file


def _wait_for_reason_to_stop(servers: DurableServers, users: IO[str], published: IO[str]) -> str:
    """Return why the backend must stop. If it is unused, `users` is left locked."""
    idle_seconds = read_idle_timeout().total_seconds()
    last_used = time.monotonic()
    while True:
        time.sleep(_POLL_SECONDS)
        if exited := servers.list_exited():
            return f"{' and '.join(exited)} exited; any remaining user starts the backend again"
        if not os.fstat(published.fileno()).st_nlink:
            return "the folder was deleted"
        if not try_lock(users, fcntl.LOCK_EX):
            last_used = time.monotonic()
        elif time.monotonic() - last_used >= idle_seconds:
            return "unused"
        else:
            fcntl.flock(users, fcntl.LOCK_UN)


async def _keep_purging(files: BackendFiles, endpoints: Endpoints) -> None:
    """Purge now and then periodically. The ledger itself keeps whatever is unresolved or unfinished."""
    last_purge = 0.0  # wall-clock time, which also passes while a laptop sleeps
    while True:
        try:
            retention = read_retention(files)
            if abs(time.time() - last_purge) >= min(retention, _PURGE_INTERVAL).total_seconds():
                await _purge(files, endpoints, retention)
                last_purge = time.time()
        except Exception:  # noqa: BLE001  (no failure may end the enforcement)
            _LOG.exception("Expired changes were not purged; retrying in a minute")
            await asyncio.sleep(60)
        await asyncio.sleep(1)


async def _purge(files: BackendFiles, endpoints: Endpoints, retention: timedelta) -> None:
    async with Ledger(endpoints.admin_dsn, connections=1, **endpoints.build_ledger_options()) as ledger:
        result = await ledger.purge(older_than=retention)
        await _delete_expired_records(files.root.parent, ledger, endpoints.temporal, retention)
    if result.purged:
        _LOG.info("Purged %d expired changes; kept: %s", result.purged, dict(result.kept) or "none")


async def _delete_expired_records(
    directory: Path, ledger: Ledger, address: str, retention: timedelta
) -> None:
    client = await Client.connect(address)
    request = DescribeNamespaceRequest(namespace=client.namespace)
    namespace = (await client.workflow_service.describe_namespace(request)).namespace_info.id
    for upstream_id in list_upstream_ids(directory):
        prefix = f"{namespace}/{format_workflow_prefix(upstream_id)}"
        has_changes = bool(await ledger.sagas(prefix, 1) or await ledger.gates(prefix, 1))
        UpstreamFolder(directory, upstream_id).delete_expired(retention, has_changes=has_changes)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(levelname)s %(message)s")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        run_backend(BackendFiles(Path(sys.argv[1])))
    os._exit(0)  # a step's thread may still wait for its upstream, and must not keep the backend alive
