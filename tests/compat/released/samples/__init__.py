"""What a release stored: workflow histories, a ledger, an export, a migration marker and an MCP data folder.

The modules `record_*.py` run on the release's code, and write the files below to its folder. The tests open them with
the current code.

| File | Content |
|---|---|
| `example_histories.json.gz` | Every workflow run of a session with `worker.py` and `starter.py` |
| `gallery_histories.json.gz`, `encrypted_histories.json.gz` | Every workflow run of a session with `gallery.py` |
| `gallery_ledger.sql.gz`, `gallery_export.jsonl.gz`, `gallery_walls.json` | That session's ledger and external state |
| `workshop_*` | The same for `workshop.py`, which uses what 0.4.0 added, and the JSON fields of commands |
| `pantry_*` | The same for `pantry.py`, which uses what 0.5.0 added. Its database has the table of `rescind.sql` |
| `ferry_*` | The same for `ferry.py`, which uses what 0.6.0 added, without an export |
| `auction_*` | The same for `auction.py`, which uses what 0.7.0 added |
| `cinema_*` | The same for `cinema.py`, and the memo, sweep result and agent's notes that 0.9.0 added |
| `garage_*` | The same for `garage.py`, with the step facts, last looks and replans that 0.10.0 added |
| `bakery_*` | The same for `bakery.py`, with the completions by hand and the step facts that 0.11.0 added |
| `laundry_*` | The same for `laundry.py`, with the old values, background last looks and notices that 0.12.0 added |
| `console_key.json` | The key file of a console without a login, and its token. No real console has used it |
| `fake_services.zip` | The package `embedded`, with which `test_data_folders.py` creates a data folder of `make up` |
| `example_ledger.sql.gz`, `former-ports.json` | The examples' ledger with its before-images, and the stack's ports |
| `*_views.json.gz` | What the release itself read from each ledger |
| `alert_webhook.json` | Alerts as histories store them, each with the JSON that a webhook received |
| `migration.json` | By PostgreSQL version: a database dump with a migration's marker, and the step's receipt |
| `mcp_folder.zip` | The per-user backend's folder, with its ledger as an SQL dump |
| `mcp_histories.json.gz` | That backend's runs of `rescind.McpInspect` |

Release 0.3.0 has no workshop, views, example ledger or MCP histories. The pantry begins with 0.5.0, the ferry with
0.6.0, the auction with 0.7.0, the alerts with 0.8.0, the cinema and the fake services with 0.9.0, the garage with
0.10.0, the bakery with 0.11.0, and the laundry and the console's key with 0.12.0.
"""

import base64
import gzip
import json
import re
import subprocess
from dataclasses import asdict, is_dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from pydantic_core import to_jsonable_python
from temporalio.client import Client

from rescind.ledger import Ledger
from rescind_dev.postgres import binaries

TEST_KEYS = " ".join(
    f"{name}:{base64.b64encode(f'public {name} key'.encode().ljust(32, b'.')).decode()}"
    for name in ("test-only", "digest")
)
_NEVER_RUN = ("rescind.TaskQueueMarker",)


def write_compressed(path: Path, data: bytes) -> None:
    path.write_bytes(gzip.compress(data, mtime=0))


def read_compressed(path: Path) -> bytes:
    return gzip.decompress(path.read_bytes())


def dump_database(dsn: str) -> bytes:
    """Return SQL that any supported PostgreSQL version can run without psql."""
    dump = subprocess.check_output([binaries() / "pg_dump", "--inserts", dsn])
    # Remove psql commands, and a setting that PostgreSQL before 17 rejects.
    return re.sub(rb"(?m)^(\\(un)?restrict|SET transaction_timeout).*\n", b"", dump)


def add_roles(dump: bytes) -> bytes:
    """Return SQL that first creates a dump's missing roles. Since 0.5.0, each ledger has an owner of its own."""
    roles = set(re.findall(rb" TO (rescind_owner_\w+|rescind_ledger_worker);", dump))
    create = b"do $$ begin create role %b; exception when duplicate_object then null; end $$;\n"
    return b"".join(create % role for role in roles) + dump


async def read_ledger(dsn: str) -> dict[str, Any]:
    """Return every saga with its steps and journal, and the operators' lists, in the form of a snapshot."""
    async with Ledger(dsn, connections=1, keys=TEST_KEYS) as ledger:
        sagas = await ledger.sagas("", 100)
        return _to_snapshot(
            {
                "list": sagas,
                "sagas": {saga.id: await ledger.show(saga.id) for saga in sagas},
                "approvals": await ledger.gates(),
                "unresolved": await ledger.desk(),
                "stalls": await ledger.list_stalls(),
            }
        )


def _to_snapshot(value: Any) -> Any:
    """Lists become dictionaries with their length, so that their items may gain fields but their number is fixed."""
    if is_dataclass(value):
        value = asdict(value)
    if isinstance(value, list | tuple):
        value = {**dict(enumerate(value)), "length": len(value)}
    if isinstance(value, dict):
        return {str(name): _to_snapshot(item) for name, item in value.items()}
    return to_jsonable_python(value.astimezone(UTC) if isinstance(value, datetime) else value)


async def save_ledger(dsn: str, folder: Path, session: str) -> None:
    """Save what this code reads from a ledger, and then the ledger's dump."""
    write_compressed(folder / f"{session}_views.json.gz", json.dumps(await read_ledger(dsn)).encode())
    write_compressed(folder / f"{session}_ledger.sql.gz", dump_database(dsn))


async def save_histories(client: Client, path: Path, query: str = "") -> None:
    """Save the history of each run in the namespace, by workflow type and position. Payloads are not decoded."""
    runs = [run async for run in client.list_workflows(query) if run.workflow_type not in _NEVER_RUN]
    runs.sort(key=lambda run: run.start_time)
    histories: dict[str, Any] = {}
    for number, run in enumerate(runs):
        history = await client.get_workflow_handle(run.id, run_id=run.run_id).fetch_history()
        histories[f"{number}-{run.workflow_type}"] = history.to_json_dict()
    write_compressed(path, json.dumps(histories).encode())
