"""A repository, a folder, a database and a Docker engine as worlds."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import docker
import psycopg

from embedded.demo_image import IMAGE, SERVE
from embedded.world._database import snapshot_database
from rescind.evidence import Refused
from rescind.tools.docker import DeployContainer
from rescind.tools.files import WriteFile
from rescind.tools.git import CreateBranch
from rescind.tools.git.find import FindBranch
from rescind.tools.postgres import AddColumn, RenameTable
from rescind.tools.postgres.migration import Migrate

_BEGINNING = """
DROP SCHEMA IF EXISTS rescind_marks CASCADE; DROP SCHEMA public CASCADE; CREATE SCHEMA public;
CREATE TABLE orders (id int PRIMARY KEY, item text NOT NULL);
INSERT INTO orders VALUES (1, 'tea'), (2, 'milk');
"""
_DROP = "DROP TABLE orders"
EMPTIED = "postgres.migrate, losing data"
ALIAS = "certified"
LOOKED_AT = "looked-at"
BRANCH = "feature/certified"


class Repository:
    """A bare repository with all its refs."""

    compares = "every ref of the repository with its object, markers included"

    def __init__(self, place: Path, template: Path, environment: Mapping[str, str]) -> None:
        self.place, self.template, self.environment = place, template, dict(environment)

    def request(self) -> CreateBranch:
        """Create a branch."""
        return CreateBranch(remote=ALIAS, branch=BRANCH)

    def find(self) -> FindBranch:
        """Read a branch."""
        return FindBranch(remote=LOOKED_AT, branch="main")

    async def reset(self) -> None:
        await asyncio.to_thread(shutil.rmtree, self.place, ignore_errors=True)
        await asyncio.to_thread(shutil.copytree, self.template, self.place)

    async def snapshot(self) -> list[str]:
        return (await self._git("for-each-ref", "--format=%(refname) %(objectname)")).splitlines()

    async def disturb(self) -> None:
        tree = await self._git("rev-parse", "main^{tree}")
        author = ["-c", "user.name=Somebody", "-c", "user.email=somebody@example.com"]
        commit = await self._git(*author, "commit-tree", tree, "-p", "main", "-m", "Theirs")
        await self._git("update-ref", f"refs/heads/{BRANCH}", commit)

    async def take_away(self) -> None:
        await self._git("update-ref", "-d", f"refs/heads/{BRANCH}")

    async def already(self) -> None:
        await self._git("update-ref", f"refs/heads/{BRANCH}", "refs/heads/main")

    async def _git(self, *words: str) -> str:
        def run() -> str:
            command = ["git", f"--git-dir={self.place}", *words]
            done = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=True)
            return done.stdout.strip()

        return await asyncio.to_thread(run)


class Remote:
    """A repository on a git host, as far as git shows it."""

    compares = "every ref that the remote advertises with its object, markers included"

    def __init__(self, alias: str, url: str, place: Path) -> None:
        self.alias, self.url, self.place = alias, url, place
        self._git("init", "--bare", "--quiet")
        self.before = self._refs()

    def request(self) -> CreateBranch:
        """Create a branch."""
        return CreateBranch(remote=self.alias, branch=BRANCH)

    async def reset(self) -> None:
        await asyncio.to_thread(self.clear)

    async def snapshot(self) -> dict[str, str]:
        return await asyncio.to_thread(self._refs)

    async def disturb(self) -> None:
        await asyncio.to_thread(self._commit)

    async def take_away(self) -> None:
        await asyncio.to_thread(self._push, f":refs/heads/{BRANCH}")

    async def already(self) -> None:
        await asyncio.to_thread(self._commit)

    def clear(self) -> None:
        """Delete every ref that was not there at the beginning."""
        if new := self._refs().keys() - self.before.keys():
            self._push(*(f":{ref}" for ref in sorted(new)))

    def _commit(self) -> None:
        """Somebody's own commit on the branch."""
        self._git("fetch", "--quiet", "--depth=1", self.url, "refs/heads/main")
        author = ["-c", "user.name=Somebody", "-c", "user.email=somebody@example.com"]
        commit = self._git(*author, "commit-tree", "FETCH_HEAD^{tree}", "-m", "Theirs")
        self._push(f"+{commit}:refs/heads/{BRANCH}")

    def _push(self, *refs: str) -> None:
        self._git("push", "--quiet", self.url, *refs)

    def _refs(self) -> dict[str, str]:
        lines = (line.split("\t") for line in self._git("ls-remote", "--refs", self.url).splitlines())
        return {ref: commit for commit, ref in lines}

    def _git(self, *words: str) -> str:
        command = ["git", f"--git-dir={self.place}", *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise Refused(f"git {words[0]} failed at {self.alias}: {done.stderr.strip()}")
        return done.stdout.strip()


class Folder:
    """A folder with one file, written over or made."""

    compares = (
        "the content, permissions, modification time and attributes of every file, including hidden files"
    )

    def __init__(self, place: Path, path: str) -> None:
        self.place, self.path = place, path

    def request(self) -> WriteFile:
        """Write a file."""
        return WriteFile(folder=self.place.name, path=self.path, text="new\n")

    async def reset(self) -> None:
        shutil.rmtree(self.place, ignore_errors=True)
        (self.place / "notes").mkdir(parents=True)
        self._write("notes/kept.txt", "old\n")
        (self.place / "notes/kept.txt").chmod(0o640)

    async def snapshot(self) -> dict[str, Any]:
        return {
            str(each.relative_to(self.place)): (
                each.read_bytes(),
                each.stat().st_mode,
                each.stat().st_mtime_ns,
                {name: os.getxattr(each, name) for name in os.listxattr(each)},
            )
            for each in sorted(self.place.rglob("*"))
            if each.is_file()
        }

    async def disturb(self) -> None:
        self._write(self.path, "theirs\n")

    async def already(self) -> None:
        self._write(self.path, "new\n")

    def _write(self, path: str, text: str) -> None:
        (self.place / path).write_text(text)


class NewFile(Folder):
    """The same, where somebody can take the new file away."""

    async def take_away(self) -> None:
        (self.place / self.path).unlink()


class Database:
    """A database with two tables, read from its catalogue."""

    compares = "all schemas, tables, columns, constraints, indexes, triggers, routines, types and rows of the database"

    def __init__(self, dsn: str, *, change: str, removal: str, disturbance: str) -> None:
        self.dsn = dsn
        self.change, self.removal, self.disturbance = change, removal, disturbance

    async def reset(self) -> None:
        await self._run(_BEGINNING)

    async def snapshot(self) -> Any:
        return await asyncio.to_thread(snapshot_database, self.dsn, ())

    async def disturb(self) -> None:
        await self._run(self.disturbance)

    async def already(self) -> None:
        await self._run(self.change)

    async def _run(self, statement: str) -> None:
        async with await psycopg.AsyncConnection.connect(self.dsn, autocommit=True) as connection:
            await connection.execute(statement.encode())


class MendableDatabase(Database):
    """The same, where somebody can take the change back by hand."""

    async def take_away(self) -> None:
        await self._run(self.removal)


def renamed(dsn: str) -> tuple[RenameTable, Database]:
    """A table that is renamed."""
    world = MendableDatabase(
        dsn,
        change="ALTER TABLE orders RENAME TO purchases",
        removal="ALTER TABLE purchases RENAME TO orders",
        disturbance="ALTER TABLE purchases ADD note text",
    )
    return RenameTable(database="postgres.rename_table", table="orders", to="purchases"), world


def widened(dsn: str) -> tuple[AddColumn, Database]:
    """A table that gets a column."""
    world = MendableDatabase(
        dsn,
        change="ALTER TABLE orders ADD note text",
        removal="ALTER TABLE orders DROP note",
        disturbance="UPDATE orders SET note = 'theirs'",
    )
    return AddColumn(database="postgres.add_column", table="orders", column="note", type="text"), world


def migrated(dsn: str) -> tuple[Migrate, Database]:
    """A migration that makes a table."""
    up, down = "CREATE TABLE settings (name text PRIMARY KEY)", "DROP TABLE settings"
    world = Database(dsn, change=up, removal=down, disturbance="INSERT INTO settings VALUES ('theirs')")
    return Migrate(database="postgres.migrate", name="settings", up=up, down=down, restores="exact"), world


class EmptiedDatabase:
    """A database of which a migration takes a table with its rows, which no `down` brings back."""

    compares = Database.compares

    def __init__(self, dsn: str) -> None:
        self._whole = Database(dsn, change=_DROP, removal="", disturbance="")

    async def reset(self) -> None:
        await self._whole.reset()

    async def snapshot(self) -> Any:
        return await self._whole.snapshot()

    async def already(self) -> None:
        await self._whole.already()


def emptied(dsn: str) -> tuple[Migrate, EmptiedDatabase]:
    """A migration that says of itself that it loses data."""
    down = "CREATE TABLE orders (id int PRIMARY KEY, item text NOT NULL)"
    lossy: dict[str, Any] = {"restores": "residue", "difference": "the orders are lost"}
    return Migrate(database=EMPTIED, name="no orders", up=_DROP, down=down, **lossy), EmptiedDatabase(dsn)


class Containers:
    """The containers of one service on a Docker engine, where one runs already."""

    compares = "every container of the service by its id, with name, image, state, labels and command"

    def __init__(self, client: docker.DockerClient) -> None:
        self.client: Any = client
        self.service = ""

    def request(self) -> DeployContainer:
        """Deploy another version."""
        return DeployContainer(service=self.service, image=f"{IMAGE}:2", network="none")

    async def reset(self) -> None:
        await asyncio.to_thread(self.remove_all)
        self.service = f"certified-{uuid.uuid4().hex[:12]}"  # the engine may be that of the whole machine
        await asyncio.to_thread(self._deploy, "before")

    async def snapshot(self) -> Any:
        return await asyncio.to_thread(self._look)

    async def disturb(self) -> None:
        await asyncio.to_thread(self._deploy, "theirs")

    def _deploy(self, name: str) -> None:
        labels = {"rescind.service": self.service}
        self.client.containers.run(
            f"{IMAGE}:1",
            SERVE,
            name=f"{self.service}-{name}",
            labels=labels,
            network_mode="none",
            detach=True,
        )

    def _look(self) -> dict[str, Any]:
        listed: Any = self.client.api.containers(
            all=True, filters={"label": f"rescind.service={self.service}"}
        )
        return {
            each["Id"]: (each["Names"], each["Image"], each["State"], each["Labels"], each["Command"])
            for each in listed
        }

    def remove_all(self) -> None:
        """Remove every container of the service."""
        for each in self.client.containers.list(
            all=True, filters={"label": f"rescind.service={self.service}"}
        ):
            each.remove(force=True, v=True)
