"""What a release stored: workflow histories, a ledger, an export, a migration marker and an MCP data folder.

The modules `record_*.py` run on the release's code, and write the files below to its folder. The tests open them with
the current code.

| File | Content |
|---|---|
| `example_histories.json.gz` | Every workflow run of a session with `worker.py` and `starter.py` |
| `gallery_histories.json.gz`, `encrypted_histories.json.gz` | Every workflow run of a session with `gallery.py` |
| `gallery_ledger.sql.gz`, `gallery_export.jsonl.gz`, `gallery_walls.json` | That session's ledger and external state |
| `migration.json` | By PostgreSQL version: a database dump with a migration's marker, and the step's receipt |
| `mcp_folder.zip` | The per-user backend's folder, with its ledger as an SQL dump |
"""

import base64
import gzip
import json
import re
import subprocess
from pathlib import Path
from typing import Any

from temporalio.client import Client

from rescind_dev.postgres import binaries

TEST_KEYS = " ".join(
    f"{name}:{base64.b64encode(f'public {name} key'.encode().ljust(32, b'.')).decode()}"
    for name in ("test-only", "digest")
)


def write_compressed(path: Path, data: bytes) -> None:
    path.write_bytes(gzip.compress(data, mtime=0))


def read_compressed(path: Path) -> bytes:
    return gzip.decompress(path.read_bytes())


def dump_database(dsn: str) -> bytes:
    """Return SQL that any supported PostgreSQL version can run without psql."""
    dump = subprocess.check_output([binaries() / "pg_dump", "--inserts", dsn])
    # Remove psql commands, and a setting that PostgreSQL before 17 rejects.
    return re.sub(rb"(?m)^(\\(un)?restrict|SET transaction_timeout).*\n", b"", dump)


async def save_histories(client: Client, path: Path, query: str = "") -> None:
    """Save the history of each run in the namespace, by workflow type and position. Payloads are not decoded."""
    runs = sorted([run async for run in client.list_workflows(query)], key=lambda run: run.start_time)
    histories: dict[str, Any] = {}
    for number, run in enumerate(runs):
        history = await client.get_workflow_handle(run.id, run_id=run.run_id).fetch_history()
        histories[f"{number}-{run.workflow_type}"] = history.to_json_dict()
    write_compressed(path, json.dumps(histories).encode())
