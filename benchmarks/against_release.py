"""Runs the checkout's benchmarks with the `rescind` package of a git revision, on a database of its own."""

import os
import subprocess
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
from psycopg import sql

LAST_RELEASE = "da3ee448"
CHECKOUT = Path(__file__).resolve().parents[1]


@contextmanager
def extract_revision(revision: str) -> Generator[Path]:
    """Yield a temporary folder with a revision's packages, which a process that starts there imports."""
    archive = subprocess.check_output(
        ["git", "archive", revision, "--", "rescind", "rescind_dev"], cwd=CHECKOUT
    )
    with tempfile.TemporaryDirectory(prefix="release-") as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        yield Path(folder)


def create_database(database: str) -> dict[str, str]:
    """Create a database, and return the environment of a process that uses it and the checkout's benchmarks."""
    with psycopg.connect(os.environ["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as admin:
        admin.execute(sql.SQL("create database {}").format(sql.Identifier(database)))
    names = ("RESCIND_LEDGER_ADMIN_DSN", "RESCIND_LEDGER_DSN")
    dsns = {name: urlsplit(os.environ[name])._replace(path=f"/{database}").geturl() for name in names}
    return os.environ | dsns | {"PYTHONPATH": str(CHECKOUT)}
