"""The migration in the guide to ready-made tools prints what the page shows."""

from pathlib import Path

from psycopg.conninfo import conninfo_to_dict

from tests.docs.pages import run_python, text, write_files
from tests.rescind.tools.postgres_fixtures import database, server, snapshot

__all__ = ["database", "server"]

PAGE = "docs/ready-made-tools.md"


def test_failed_releases_leave_database_unchanged(
    project: Path, database: str, stack_environment: dict[str, str]
) -> None:
    """Only libpq's variables name the database."""
    write_files(PAGE, project)
    environment = {name: stack_environment[name] for name in ("TEMPORAL_ADDRESS", "RESCIND_LEDGER_DSN")}
    for name, value in conninfo_to_dict(database).items():
        environment["PGDATABASE" if name == "dbname" else f"PG{name.upper()}"] = str(value)
    before = snapshot(database)
    shown = text(PAGE).partition("$ python release.py\n")[2].partition("```")[0]
    assert run_python(project, environment, "release.py") == shown
    assert snapshot(database) == before
