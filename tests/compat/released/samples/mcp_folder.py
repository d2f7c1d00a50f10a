"""Record and restore the data folder of the per-user MCP backend.

A PostgreSQL cluster is large and belongs to one major version. The sample therefore has a dump of the ledger, and the
release's own code creates a new cluster for it. All other files are kept, except for logs and the state of processes.
"""

import asyncio
import json
import os
import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
import zipfile
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path

from mcp import StdioServerParameters
from mcp.types import ListRootsResult, Root
from temporalio.client import Client
from temporalio.service import RPCError

from rescind.recovery import SWEEP_ID
from tests.compat.discovery import ROOT
from tests.compat.released.compare import FOLDER
from tests.compat.released.samples import TEST_KEYS, add_roles, dump_database, save_histories
from tests.rescind.mcp.backend.support import stop_backend
from tests.rescind.mcp.proxies import PATIENT, Proxy, connect, notes_command
from tests.support.stack_fixture import server_binary_variables

_CREATE_SERVERS = """
import sys
from pathlib import Path

import psycopg
import rescind.ledger
from rescind_dev import durable, postgres, settings

source, backend, dump = map(Path, sys.argv[1:])
assert Path(rescind.__file__).is_relative_to(source) and Path(durable.__file__).is_relative_to(source)
with durable.DurableServers(backend, retention_seconds=3600, is_new=True) as servers:
    dsn = settings(servers.description)["RESCIND_LEDGER_ADMIN_DSN"]
    if dump.exists():
        rescind.ledger.install(dsn, workers=[postgres.LEDGER_LOGIN])  # creates the roles
        with psycopg.connect(dsn) as connection:
            connection.execute(b"drop schema rescind cascade;" + dump.read_bytes())
"""
_RECORDING_ROOT = Path("/tmp/rescind-sample")
"""The same on every machine, because the encrypted reason of a forced undo names a folder in it."""

_STORED_FILES = (
    "changes.json",
    "ledger.sql",
    "notes.yaml",
    "notes/*",
    "private/locks/clock",
    "private/saved/**/*",
    "private/upstreams/**/*",
    *(f"private/backend/{name}" for name in ("initialized", "keys", "retention", "temporal.db")),
)


async def _list_roots(_context: object) -> ListRootsResult:
    return ListRootsResult(roots=[Root(uri="file:///notes")])


@dataclass(frozen=True)
class McpUser:
    """A user of the notes server. No path under `root` affects the upstream ID, so the folder can move."""

    root: Path

    @property
    def private(self) -> Path:
        return self.root / "private"

    @property
    def variables(self) -> dict[str, str]:
        return server_binary_variables() | {
            "HOME": "/nonexistent",
            "PATH": f"{self.root}{os.pathsep}{os.defpath}",
            "PYTHONPATH": os.environ.get("PYTHONPATH", str(ROOT)),
            "RESCIND_MCP_DIRECTORY": str(self.private),
        }

    @property
    def placeholders(self) -> dict[str, str]:
        """The local values in the recorded start command, by the text that replaces them in the sample."""
        values = {name: value for name, value in self.variables.items() if name != "HOME"}
        values |= {"PYTHON": sys.executable, "DECLARATION": str(self.root / "notes.yaml")}
        return {f'"${name}"': json.dumps(value) for name, value in values.items()}

    def create_servers(self, source: Path) -> None:
        """Create the servers' data with the code in `source`, load any dump, and put the notes server on the PATH."""
        (self.private / "backend").mkdir(parents=True)
        if (dump := self.root / "ledger.sql").exists():
            dump.write_bytes(add_roles(dump.read_bytes()))
        arguments = [source, self.private / "backend", self.root / "ledger.sql"]
        variables = self.variables | {"PYTHONPATH": str(source)}
        subprocess.run([sys.executable, "-P", "-c", _CREATE_SERVERS, *arguments], env=variables, check=True)
        launcher = self.root / "notes-server"
        launcher.write_text(f"#!/bin/sh\nexec {shlex.join(notes_command(self.root / 'notes'))}\n")
        launcher.chmod(0o755)

    @asynccontextmanager
    async def run_proxy(self, **variables: str) -> AsyncGenerator[Proxy]:
        options = [*PATIENT, "--declaration", str(self.root / "notes.yaml"), "--ignore-env", "PYTHONPATH"]
        arguments = ["-m", "rescind", "mcp", *options, "--", "notes-server"]
        server = StdioServerParameters(
            command=sys.executable, args=arguments, env=self.variables | variables, cwd="/"
        )
        async with connect(server, list_roots_callback=_list_roots) as client:
            yield Proxy(client, None)

    async def undo(self, *arguments: str) -> None:
        """Run `rescind undo`, which must succeed."""
        command = [sys.executable, "-m", "rescind", "undo", *arguments, "--yes"]
        await asyncio.to_thread(subprocess.run, command, env=self.variables, cwd="/", check=True)

    def read_notes(self) -> dict[str, str]:
        return {path.name: path.read_text() for path in (self.root / "notes").glob("*.txt")}


def restore_mcp_folder(release: str, root: Path) -> McpUser:
    """Recreate the folder that the release left behind. No server runs afterwards."""
    user = McpUser(root)
    with zipfile.ZipFile(FOLDER / f"rescind-{release}.zip") as source:
        source.extractall(root / "source")
    with zipfile.ZipFile(FOLDER / release / "mcp_folder.zip") as sample:
        sample.extract("ledger.sql", root)
        user.create_servers(root / "source")
        for path in user.private.glob("backend/temporal.db*"):
            path.unlink()
        sample.extractall(root)
    _edit_start_command(user, user.placeholders)
    return user


def _edit_start_command(user: McpUser, replacements: dict[str, str]) -> None:
    (path,) = user.private.glob("upstreams/*/start.json")
    text = path.read_text()
    for old, new in replacements.items():
        text = text.replace(old, new)
    path.write_text(text)


async def _make_changes(user: McpUser, folder: Path) -> None:
    for name in ("edited", "forced"):
        (user.root / f"notes/{name}.txt").write_text("original")
    async with user.run_proxy(RESCIND_MCP_RETENTION="forever") as proxy:
        changes = {"undone": await proxy.write("put", name="undone.txt", text="regretted")}
        assert await proxy.undo(changes=[changes["undone"]]) == {changes["undone"]: "undone"}
        changes["forced"] = await proxy.write("put", name="forced.txt", text="draft")
        (user.root / "notes/forced.txt").write_text("a later edit")
        await user.undo(changes["forced"], "--force", "--who", "anna")
        changes["edited"] = await proxy.write("put", name="edited.txt", text="rewritten")
        await proxy.ask("checkpoint", name="before the new note")
        changes["created"] = await proxy.write("put", name="created.txt", text="new")
    (user.root / "notes/forced.txt").unlink()
    (user.root / "changes.json").write_text(json.dumps(changes))
    endpoints = json.loads((user.private / "backend/endpoints.json").read_text())
    client = await Client.connect(endpoints["temporal"])
    await save_histories(client, folder / "mcp_histories.json.gz", "WorkflowType = 'rescind.McpInspect'")
    # Temporal would go through every sweep that was missed since the recording. A worker creates the schedule again.
    with suppress(RPCError):
        await client.get_schedule_handle(SWEEP_ID).delete()
    dsn = endpoints["admin_dsn"].partition("&require_auth")[0]  # unknown before PostgreSQL 16
    (user.root / "ledger.sql").write_bytes(dump_database(dsn))


def _mask_local_names(path: Path, directory: str) -> None:
    """Overwrite the directory, and the host name of Temporal's own workers. Protobuf needs the lengths kept."""
    host = re.escape(os.uname().nodename).encode()
    pattern = re.compile(rb"(?<=@)%b|%b(?=:[0-9a-f]{8}-)|%b" % (host, host, re.escape(directory).encode()))

    def mask(value: bytes) -> bytes:
        return pattern.sub(lambda match: b"x" * len(match[0]), value)

    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.create_function("mask", 1, mask)
        columns = database.execute(
            "select t.name, c.name from sqlite_master as t, pragma_table_info(t.name) as c"
            " where t.type = 'table' and t.name not like '%visibility%'"
        )
        for table, column in columns.fetchall():
            database.execute(
                f'update {table} set "{column}" = mask("{column}") where typeof("{column}") = ?', ["blob"]
            )
        database.execute("vacuum")  # closing then merges the write-ahead log


def record_mcp_folder(folder: Path) -> None:
    with ExitStack() as cleanup:
        user = McpUser(_RECORDING_ROOT)
        user.root.mkdir(mode=0o700)
        cleanup.callback(shutil.rmtree, user.root)
        user.create_servers(ROOT)
        (user.private / "backend/keys").write_text(f"{TEST_KEYS}\n")
        (user.root / "notes").mkdir()
        shutil.copy(ROOT / "tests/rescind/mcp/notes.yaml", user.root)
        try:
            asyncio.run(_make_changes(user, folder))
        finally:
            stop_backend(user.private)
        _mask_local_names(user.private / "backend/temporal.db", str(user.root))
        _edit_start_command(user, {value: name for name, value in user.placeholders.items()})
        with zipfile.ZipFile(folder / "mcp_folder.zip", "w", zipfile.ZIP_DEFLATED) as sample:
            for path in sorted(path for pattern in _STORED_FILES for path in user.root.glob(pattern)):
                sample.write(path, path.relative_to(user.root))
