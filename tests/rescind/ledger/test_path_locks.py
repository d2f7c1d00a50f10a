"""A declared lock covers the file, key or directory that its name spells, and steps on other values stay apart."""

import hashlib
from collections.abc import AsyncIterator
from urllib.parse import quote

import psycopg
import pytest
from psycopg.types.json import Jsonb

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._results import StepIsolation
from rescind._core.protocol._keys import shorten_id
from rescind._core.protocol._locks import ResourceName, normalize_resource_names, render_resources
from rescind._core.protocol._states import UndoOutcome
from rescind.ledger import Ledger
from rescind.tools.s3 import PUT_OBJECT
from tests.rescind.ledger.contenders import Contender, create_contenders, describe
from tests.rescind.ledger.postgres import Server

pytestmark = pytest.mark.ci

DEEP = "/".join(f"level-{number}" for number in range(25))
"""Over 16 segments and over 200 bytes."""

KEYS = ["a", "a/b", "a//b", "/a", "50%/a%2Fb", DEEP, "x/" * 60 + "y"]


def name_object(key: str) -> str:
    return render_resources(PUT_OBJECT, {"bucket": "b", "key": key})[0]


async def declare(saga: Contender, name: ResourceName) -> tuple[str, str] | None:
    return await saga.lock(*normalize_resource_names([name]))


def hash_as_released(saga: Contender, key: str) -> str:
    """Return the path that 0.3.0 records for an object."""
    path, parent = "", saga.id.partition("/")[0]
    for segment in ("s3", "b", quote(shorten_id(key, 200), safe="")):
        parent = hashlib.sha256(f"{parent}/{segment}".encode()).hexdigest()[:16]
        path += f"{parent}/"
    return path


def call_as_released(dsn: str, call: str, saga: Contender, options: object) -> str | None:
    """Make a call of a 0.3.0 worker, and return the saga that blocks it."""
    with psycopg.connect(dsn) as connection:
        values = {"saga": saga.id, "key": saga.at("old").key, "options": Jsonb(options)}
        row = connection.execute(f"select rescind.{call} ->> 'saga'".encode(), values).fetchone()
    return row[0] if row else None


def begin_as_released(dsn: str, saga: Contender, key: str) -> str | None:
    call = (
        "begin_step(%(saga)s, 0, %(key)s, '{1}', 'tool', 1, 'never', 'd', '{}', 9, 'run', null, %(options)s)"
    )
    return call_as_released(dsn, call, saga, {"isolation": {"resources": [hash_as_released(saga, key)]}})


@pytest.mark.parametrize(
    ("lock", "key", "is_covered"),
    [
        *((f"s3/b/{key}", key, True) for key in KEYS if "%" not in key),
        *((("s3", "b", key), key, True) for key in [*KEYS, "a/"]),
        ("s3/b/a%2Fb", "a/b", True),
        ("s3/b/a", "a/b/c", True),
        ("s3/b/a/", "a/b", True),
        ("s3/b/a/", "a/", True),
        (("s3", "b", "a/b/"), "a/b/c", True),
        (f"s3/b/{DEEP}", f"{DEEP}/file", True),
        (f"s3/b/{DEEP}/one", f"{DEEP}/other", False),
        ("s3/b/a", "ab/c", False),
        ("s3/b/a/b", "a/c", False),
        ("s3/b/a/b", "a//b", True),  # spellings of one path share their place in the directory tree
        (("s3", "b", "a/b"), "a", False),
    ],
    ids=lambda value: str(value)[:24],
)
async def test_declared_lock_covers_what_it_spells(
    ledger: Ledger, lock: ResourceName, key: str, is_covered: bool
) -> None:
    a, b, c, d = *create_contenders(ledger, 2), *create_contenders(ledger, 2)
    await declare(a, lock)
    assert describe(await b.begin(name_object(key))) == (("locked", a.id) if is_covered else None)
    await c.write(name_object(key), lock=True)
    assert await declare(d, lock) == (("locked", c.id) if is_covered else None)


@pytest.mark.parametrize("lock", [False, True])
@pytest.mark.parametrize(("first", "second"), [("a", "a/b"), ("a/b", "a"), ("a/b", "a/b/c"), ("a/b", "a/b/")])
async def test_steps_on_nested_keys_are_unrelated(
    ledger: Ledger, first: str, second: str, lock: bool
) -> None:
    a, b = create_contenders(ledger, 2)
    await a.write(name_object(first), lock=lock)
    await b.write(name_object(second), lock=lock)
    await b.commit()
    assert await a.undo(name_object(first)) is None


@pytest.mark.parametrize("key", [key for key in KEYS if "%" not in key], ids=lambda key: key[:12])
async def test_released_workers_and_new_ones_exclude_each_other(
    ledger: Ledger, admin_dsn: str, key: str
) -> None:
    for name in (f"s3/b/{key}", ("s3", "b", key)):
        new, old = create_contenders(ledger, 2)
        await declare(new, name)
        assert begin_as_released(admin_dsn, old, key) == new.id

        new, old = create_contenders(ledger, 2)
        options = {"locks": {hash_as_released(old, key): "name"}, "take": True}
        call_as_released(admin_dsn, "acquire(%(saga)s, 0, %(key)s, %(options)s)", old, options)
        assert await declare(new, name) == describe(await new.begin(name_object(key))) == ("locked", old.id)


@pytest.mark.parametrize("key", KEYS, ids=lambda key: key[:12])
async def test_undo_conflicts_with_a_step_of_a_released_worker(
    ledger: Ledger, admin_dsn: str, key: str
) -> None:
    new, old = create_contenders(ledger, 2)
    await new.write(name_object(key))
    begin_as_released(admin_dsn, old, key)
    assert await ledger.conflict_of(new.at(name_object(key)).key) == old.id


@pytest.fixture
async def encrypted(server: Server, admin_dsn: str) -> AsyncIterator[Ledger]:
    assert admin_dsn
    keys = EncryptionConfig.load(f"one:{'A' * 43}=,digest:{'B' * 42}A=")
    async with Ledger(server.dsn("ledger", "worker"), keys=keys) as opened:
        yield opened


async def test_lock_with_several_paths_is_listed_and_released_as_one(encrypted: Ledger) -> None:
    a, b = create_contenders(encrypted, 2)
    namespace = a.id.partition("/")[0]
    await a.lock("s3/b/a")
    await b.lock("s3/b/a%2Fb")
    held, waiting = await encrypted.locks(namespace, "s3/b/a/b")
    assert (held.resource, waiting.resource, waiting.blocked_by) == ("s3/b/a", "s3/b/a%2Fb", a.id)
    assert await encrypted.locks(namespace) == [held, waiting]
    assert await encrypted.force_release(held, who="anna", why="urgent")
    await encrypted.restore_locks(a.at("locks"), StepIsolation(("s3/b/a",), lock=True))
    assert await b.lock("s3/b/a%2Fb") is None


async def test_quarantine_keeps_the_whole_directory_of_a_stuck_step(encrypted: Ledger) -> None:
    a, b, c = create_contenders(encrypted, 3)
    await a.lock("s3/b/a", "s3/other/a")
    await a.write(name_object("a/b"))
    await a.undo(name_object("a/b"), UndoOutcome.FINAL)
    assert await b.lock("s3/other") is None
    assert describe(await c.begin("s3/b")) == describe(await c.begin("s3/b/a%2Fc")) == ("quarantined", a.id)


async def test_step_without_resources_quarantines_no_path_of_another_steps_lock(ledger: Ledger) -> None:
    a, b = create_contenders(ledger, 2)
    await a.lock("s3/b/a", "x")
    await a.write("s3/b/a")
    await a.write("")
    await a.undo("", UndoOutcome.FINAL)
    await a.undo("s3/b/a")
    assert (await b.lock("s3/b/a"), await b.lock("x")) == (None, ("quarantined", a.id))


async def test_restored_lock_covers_its_directory(ledger: Ledger) -> None:
    a, b = create_contenders(ledger, 2)
    await ledger.restore_locks(a.at("locks"), StepIsolation(("s3/b/a",), lock=True))
    assert describe(await b.begin(name_object("a/b"))) == ("locked", a.id)
