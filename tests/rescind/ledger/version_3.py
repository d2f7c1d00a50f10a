"""A ledger of version 3, and a worker of that version: what its installer made, and the statements that it sends."""

import json
from pathlib import Path
from typing import Any

import psycopg

from rescind._core.ledger._install import _ASSUME_OWNER_SQL
from rescind._core.ledger._results import EffectAddress
from rescind.ledger import Ledger
from tests.rescind.ledger.postgres import Server

VERSION = 3


def installed(server: Server, name: str) -> str:
    """Make the database with the ledger; answer with its administrator's connection string."""
    server.create_shared_roles()
    dsn = server.create_database(name)
    install(dsn)
    return dsn


def install(dsn: str) -> None:
    """Install the ledger in an empty database."""
    with psycopg.connect(dsn) as connection:
        connection.execute("create schema rescind authorization rescind_owner")
        connection.execute(_ASSUME_OWNER_SQL)
        connection.execute(Path(__file__).with_suffix(".sql").read_bytes())
        connection.execute("insert into rescind.installed (version, checksum) values (%s, '')", [VERSION])


class OldWorker(Ledger):
    """The statements of a worker of version 3, as it sends them and reads their answers."""

    async def _check_version(self) -> None:
        assert await self.ask("version") == {"version": VERSION}

    async def ask(self, function: str, *values: object) -> Any:
        """Run one function."""
        parameters = ", ".join(f"${number}" for number in range(1, len(values) + 1))
        return json.loads(await self._execute_with_retry(f"select rescind.{function}({parameters})", *values))

    async def starts(self, at: EffectAddress, *, ttl: float = 30) -> int:
        """Begin an attempt."""
        tool = ("test.tool", 1, "looked_up", "digest", "{}")
        answer = await self.ask("begin", at.saga, at.epoch, at.key, list(at.seq), *tool, ttl, "run", None)
        assert answer["answer"] == "go", answer
        number: int = answer["attempt"]
        return number

    async def reports(self, at: EffectAddress, attempt: int, outcome: str = "applied") -> str:
        """Report an attempt."""
        said = (outcome, '{"changed": true}', True, False, 0, None)
        answer = await self.ask("finish", at.saga, at.key, list(at.seq), attempt, *said)
        state: str = answer["state"]
        return state
