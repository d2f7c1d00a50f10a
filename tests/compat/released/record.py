"""Record a release's snapshots: `python -m tests.compat.released.record VERSION`.

Run this once, on the release's code, with the test server's `pg_dump` on the PATH. Existing files are kept.
Archive the SDK too: `git archive -o tests/compat/released/rescind-VERSION.zip HEAD rescind rescind_dev`.
"""

import asyncio
import gzip
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from temporalio.client import Client

from rescind.ledger import Ledger
from rescind.testing import own_temporal
from tests.compat.discovery import ROOT
from tests.compat.released.compare import FOLDER
from tests.compat.released.interfaces import snapshot_interfaces
from tests.compat.released.inventory import snapshot_api
from tests.compat.released.stored_names import snapshot_stored_names
from tests.compat.released.workers import (
    QUEUE,
    create_environment,
    create_sagas,
    describe_ledger_commands,
    run_worker,
)
from tests.rescind.ledger.postgres import Server


def format_json(value: Any, indent: str = "") -> str:
    """Return JSON in which each small dictionary takes one line."""
    if len(line := json.dumps(value)) <= 400 or not isinstance(value, dict):
        return line
    entries = (
        f"{indent} {json.dumps(key)}: {format_json(item, indent + ' ')}" for key, item in value.items()
    )
    return "{\n" + ",\n".join(entries) + f"\n{indent}}}"


async def _fill_ledger(environment: dict[str, str], folder: Path) -> None:
    async with run_worker("warehouse.py", QUEUE, environment, ROOT, folder):
        await create_sagas(await Client.connect(environment["TEMPORAL_ADDRESS"], identity="recorder"), folder)
    async with Ledger(environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
        (sealed,) = await ledger.sagas_of("committed", 1)
        await ledger.promote(sealed.id)  # As the sweeper would.


def record_ledger(target: Path) -> dict[str, Any]:
    """Dump a ledger with committed, waiting and stuck sagas, and return what the commands print for it."""
    with Server() as server, own_temporal() as address, tempfile.TemporaryDirectory() as folder:
        environment = create_environment(server, "ledger", address)
        asyncio.run(_fill_ledger(environment, Path(folder)))
        dump = subprocess.check_output(["pg_dump", "--inserts", environment["RESCIND_LEDGER_ADMIN_DSN"]])
        # Remove psql commands, and a setting that PostgreSQL before 17 rejects.
        dump = re.sub(rb"(?m)^(\\(un)?restrict|SET transaction_timeout).*\n", b"", dump)
        target.write_bytes(gzip.compress(dump, mtime=0))
        return describe_ledger_commands(environment)


def record_release(folder: Path) -> None:
    """Write the snapshots that are missing from the folder."""
    folder.mkdir(exist_ok=True)
    snapshots = {
        "api.json": snapshot_api,
        "ledger_commands.json": lambda: record_ledger(folder / "ledger.sql.gz"),
        "interfaces.json": snapshot_interfaces,
        "stored_names.json": snapshot_stored_names,
    }
    for name, snapshot in snapshots.items():
        if not (folder / name).exists():
            (folder / name).write_text(format_json(snapshot()) + "\n")


if __name__ == "__main__":
    record_release(FOLDER / sys.argv[1])
