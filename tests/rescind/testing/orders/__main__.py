"""Fault-test the four sagas and print a comparison: `python -m tests.rescind.testing.orders`."""

import asyncio
import logging
import os
import tempfile
from pathlib import Path

from rescind.ledger import install
from rescind.testing import own_database, own_temporal
from tests.rescind.testing.orders.compare import compared

if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory() as folder, own_database() as dsn, own_temporal() as temporal:
        os.environ["VENDOR"] = str(Path(folder) / "vendor.sqlite")
        install(dsn)
        print(asyncio.run(compared(dsn, temporal, say=print)))  # noqa: T201  (a script)
