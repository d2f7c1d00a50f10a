"""Encrypted rows, read and written by clients that have different keys."""

from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest

from rescind._core.contract._models import Repeat
from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._facts import FACTS
from rescind._core.ledger._requests import BeginRequest, FinishRequest, UndoBeginRequest
from rescind._core.ledger._results import EffectAddress, Go, Refusal, Replay
from rescind._core.worker.runtime._ledger import WorkerLedger
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger, LedgerKeyUnavailable, install
from tests.rescind.encryption.test_settings import Compression
from tests.rescind.encryption.vault import make_keys
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import applied, begin, undoing

pytestmark = pytest.mark.ci

At = Callable[..., EffectAddress]

KEYS = make_keys("old")
LOOKALIKE = "<rescind-encrypted:json:codec:AAAA>"


@pytest.fixture(scope="module")
def dsn(server: Server) -> Iterator[str]:
    """A separate database, because other tests list sagas without keys."""
    install(dsn := server.create_database("encrypted"))
    yield dsn
    server.drop_database("encrypted")


def read_row(dsn: str, at: EffectAddress, columns: str) -> Any:
    with psycopg.connect(dsn) as connection:
        query = f"select {columns} from rescind.effect e join rescind.saga s on s.id = saga where key = %s"
        return connection.execute(query, [at.key]).fetchone()


@pytest.mark.parametrize("keys", ["", KEYS], ids=["plain", "encrypted"])
async def test_unusual_and_ciphertext_like_values_round_trip(dsn: str, address: At, keys: str) -> None:
    """They come back unchanged, even if they look like a ciphertext."""
    values = [LOOKALIKE, "<rescind-encrypted:!", {"$json": "1"}, "\0\ud800", 1e300, [None, '"\\ä']]
    message = 'a "b"\\\n<rescind-encrypted:text:codec:AAAA>'
    async with Ledger(dsn, keys=keys) as ledger:
        await begin(ledger, at := address())
        for value in values:
            assert await ledger.remember(at, 1, value) == value
        await ledger.finish(at, 1, FinishRequest(AttemptOutcome.UNKNOWN, error=message))
        await ledger.report(at.saga, 0, report := {"error": message, "steps": [{"result": LOOKALIKE}]})
        view = await ledger.show(at.saga)
    assert (view.effects[0].error, view.report) == (message, report)
    async with Ledger(dsn) as keyless:
        assert (await keyless.verify(at.saga)).differences == []


@pytest.mark.parametrize(
    "keys", ["", make_keys("new"), make_keys("new").replace("new:", "old:")], ids=["none", "other", "wrong"]
)
async def test_missing_key_blocks_retry_and_undo_until_restored(dsn: str, address: At, keys: str) -> None:
    """Neither a retry nor an undo records anything, and both proceed once the key is back."""
    done, retried = address("a"), address("b")
    async with Ledger(dsn, keys=KEYS) as ledger, Ledger(dsn, keys=keys) as other:
        await applied(ledger, done)
        await begin(ledger, retried, Repeat.DEDUPLICATED)
        await ledger.remember(retried, 1, "image")
        before = await ledger.show(done.saga)
        for call in (begin(other, retried, Repeat.DEDUPLICATED), undoing(other, done)):
            with pytest.raises(LedgerKeyUnavailable, match="'old'"):
                await call
        assert await ledger.show(done.saga) == before
    async with Ledger(dsn, keys=make_keys("new", "old")) as rotated:
        assert await begin(rotated, retried, Repeat.DEDUPLICATED) == Go(
            2, ask=False, proven=False, before="image"
        )
        assert (await undoing(rotated, done)).attempt == 1


async def test_keyed_digests_apply_to_new_steps_and_survive_rotation(dsn: str, address: At) -> None:
    """Only new steps get one. Retries match across a rotation, and wait if the digest key differs."""
    old, new = address("a"), address("b")
    async with WorkerLedger(dsn) as plain, WorkerLedger(dsn, keys=KEYS) as ledger:
        await applied(plain.steps, old)
        await applied(ledger.steps, new)
    assert read_row(dsn, old, "digest") == ("digest",) != read_row(dsn, new, "digest")
    async with WorkerLedger(dsn, keys=make_keys("new", "old")) as rotated:
        assert await begin(rotated.steps, old) == await begin(rotated.steps, new) == Replay({"id": 1})
        assert (await begin(rotated.steps, new, digest="other")).why is Refusal.KEY_REUSED
    async with WorkerLedger(dsn, keys=make_keys("old", digest="changed")) as misconfigured:
        with pytest.raises(LedgerKeyUnavailable):
            await begin(misconfigured.steps, new)


async def test_rows_stay_plaintext_unless_encryption_is_enabled(
    dsn: str, address: At, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A codec alone, or keys with `encrypt=False`, leave rows readable for SQL and for older workers."""
    columns, decrypt_only = "request ->> 'name', min_version", EncryptionConfig.load(KEYS, encrypt=False)
    for name, options in (("a", {"codec": Compression()}), ("b", {"keys": decrypt_only})):
        async with WorkerLedger(dsn, **options) as ledger:
            await applied(ledger.steps, address(name))
        assert read_row(dsn, address(name), columns) == ("x", None)
    async with Ledger(dsn, codec=Compression(), keys=make_keys()) as ledger:
        await applied(ledger, at := address("c"))
    assert read_row(dsn, at, columns) == (None, 5)
    monkeypatch.setenv("RESCIND_CODEC", f"{Compression.__module__}:Compression")
    async with Ledger(dsn) as reader:
        assert await begin(reader, at) == Replay({"id": 1})


async def test_stored_headers_are_encrypted_and_origin_stays_readable(dsn: str, address: At) -> None:
    """Their values are encrypted, and SQL can still read the rest of the origin."""
    at, origin = address(), {"task_queue": "orders", "headers": {"tenant": "PLANTED-header"}}
    async with Ledger(dsn, keys=KEYS) as ledger:
        await ledger.begin(
            at,
            BeginRequest(
                tool="t",
                version=1,
                repeat=Repeat.NEVER,
                digest="d",
                request={},
                ttl=1,
                owner="run",
                origin=origin,
            ),
        )
        assert (await ledger.fence(at)).stored_origin == origin
    assert read_row(dsn, at, "origin ->> 'task_queue', strpos(e::text, 'PLANTED')") == ("orders", 0)


@pytest.mark.parametrize("call", ["finish", "record_fact"])
async def test_facts_from_workers_are_encrypted_as_declared(dsn: str, address: At, call: str) -> None:
    facts: dict[str, Any] = {
        name: {"text": "card 1"} for name, fact in FACTS.items() if ".py" in fact.writers
    }
    async with Ledger(dsn, keys=KEYS) as ledger:
        await begin(ledger, at := address())
        await ledger.finish(
            at, 1, FinishRequest(AttemptOutcome.APPLIED, facts=facts if call == "finish" else None)
        )
        if call == "record_fact":
            await undoing(ledger, at)
            for name, value in facts.items():
                await ledger.record_fact(at, name, value)
    (stored,) = read_row(dsn, at, "facts")
    encrypted = {name for name in facts if "card 1" not in str(stored[name])}
    assert encrypted == {name for name in facts if FACTS[name].encrypted}
    assert "undo" in encrypted


async def test_facts_that_sql_copies_stay_encrypted(dsn: str, address: At) -> None:
    async with Ledger(dsn, keys=KEYS) as ledger:
        await begin(ledger, at := address(), Repeat.LOOKED_UP, ttl=0)
        await ledger.finish(
            at, 1, FinishRequest(AttemptOutcome.NOTHING, facts={"call_failures": {"baseline": "card 0"}})
        )
        await begin(ledger, at, Repeat.LOOKED_UP, ttl=0)
        await begin(ledger, at, Repeat.LOOKED_UP, ttl=0)
        for attempt in (3, 2):
            await ledger.finish(at, attempt, FinishRequest(AttemptOutcome.APPLIED, result=f"card {attempt}"))
        await ledger.undo_begin(
            at, UndoBeginRequest(ttl=1, whole=False, reason={"kind": "failed", "message": "card 3"})
        )
    (stored,) = read_row(dsn, at, "facts")
    encrypted = {name for name, value in stored.items() if "<rescind-encrypted:" in str(value)}
    assert encrypted == {name for name, fact in FACTS.items() if fact.encrypted and ".sql" in fact.writers}
    assert "card " not in str(stored)
