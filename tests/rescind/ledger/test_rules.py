"""The rules of each SQL file, as tables of calls and their results. `script.py` explains the notation."""

from collections.abc import AsyncIterator, Callable
from pathlib import Path

import psycopg
import pytest

from rescind.ledger import Ledger, install
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.script import Script, check_rule, read_rules


@pytest.fixture(scope="module")
async def new_script(server: Server) -> AsyncIterator[Callable[[], Script]]:
    """Scripts alter the journal's times, so they have a database of their own."""
    install(dsn := server.create_database("rules"), workers=["worker"])
    async with (
        Ledger(server.dsn("rules", "worker"), connections=1) as ledger,
        Ledger(dsn, connections=1) as admin,
    ):
        with psycopg.connect(dsn, autocommit=True, options="-c search_path=rescind") as connection:
            yield lambda: Script(ledger, admin, connection)


@pytest.mark.parametrize("scripts", [*read_rules(Path(__file__).with_name("rules"))])
async def test_rule(new_script: Callable[[], Script], scripts: list[str]) -> None:
    await check_rule(new_script, scripts)
