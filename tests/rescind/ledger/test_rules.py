"""The rules of each SQL file, as tables of calls and their results.

A file in `rules/` states each rule in a sentence, followed by indented scripts that show it. A further indented line
continues a script. `script.py` explains the notation.
"""

import re
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from rescind.ledger import Ledger, install
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.script import Script, expand


def list_rules() -> Iterator[tuple[str, list[str]]]:
    for file in sorted(Path(__file__).with_name("rules").glob("*.txt")):
        for block in file.read_text().replace("\n        ", " ").strip().split("\n\n"):
            rule, *rows = block.split("\n    ")
            name = "_".join(re.findall(r"\w+", rule.partition(".")[0].lower()))
            yield f"{file.stem}-{name}", [script for row in rows for script in expand(row)]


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


@pytest.mark.parametrize("scripts", [pytest.param(scripts, id=name) for name, scripts in list_rules()])
async def test_rule(new_script: Callable[[], Script], scripts: list[str]) -> None:
    assert scripts
    for script in scripts:
        try:
            await new_script().run(script)
        except Exception as error:
            error.add_note(f"in: {script}")
            raise
