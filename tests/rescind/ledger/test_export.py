"""An export is verified without a database or keys, and any damage to it is found."""

import hashlib
import io
import json
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from rescind._core.ledger._retention import ExportWriter
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger, verify_export
from tests.rescind.encryption.vault import make_keys
from tests.rescind.ledger import steps
from tests.rescind.ledger.contenders import create_contenders


async def export(ledger: Ledger, saga_id: str, **options: object) -> list[bytes]:
    """Return the lines of an export of the saga's namespace."""
    file = io.BytesIO()
    result = await ledger.export(file, prefix=saga_id.partition("/")[0], **options)
    assert result.sha256 == hashlib.sha256(file.getvalue()).hexdigest()
    return file.getvalue().splitlines(keepends=True)


@pytest.fixture(scope="module")
async def lines(ledger: Ledger, admin_dsn: str) -> list[bytes]:
    """An export of a plain, an encrypted and a purged saga, by a client without keys."""
    plain, encrypted, purged = create_contenders(ledger, 3, "é\n'{}/run")
    async with Ledger(admin_dsn, keys=make_keys("first")) as admin:
        for client, saga, result in (
            (ledger, plain, ["visible", 1e300, 10**30]),
            (admin, encrypted, "SECRET"),
        ):
            await steps.begin(client, saga.at("a"))
            await client.finish(saga.at("a"), 1, AttemptOutcome.APPLIED, result=result)
        await steps.undone(ledger, purged.at("a"))
        await admin.purge(older_than=timedelta(), prefix=purged.id)
        assert b"SECRET" not in b"".join(await export(admin, plain.id))
    return await export(ledger, plain.id)


def test_intact_export(lines: list[bytes]) -> None:
    verified = verify_export(lines)
    assert (verified.sagas, verified.effects, verified.differences) == (2, 2, [])
    assert [json.loads(line)["type"] for line in lines] == ["rescind-export", "saga", "saga", "purged", "end"]


def test_damage_to_any_line(lines: list[bytes]) -> None:
    for number, line in enumerate(lines):
        before, after = lines[:number], lines[number + 1 :]
        truncated = [before, [*before, line[:20]], [*before, line[:-1]]]
        edits = [
            [],
            [line, line],
            [line.replace(b"2", b"3", 1)],
            [b"[]\n"],
            [b"\xff\n"],
            [b'{"type": "saga"}\n'],
        ]
        for damaged in truncated + [before + edit + after for edit in edits]:
            assert verify_export(damaged).differences, damaged


@pytest.mark.parametrize("count", [1, 2], ids=["journal or row", "both"])
def test_changed_value_with_a_matching_trailer(lines: list[bytes], count: int) -> None:
    file = io.BytesIO()
    writer = ExportWriter(file)
    writer.write_sagas([lines[1].decode().strip().replace("visible", "changed", count)])
    writer.finish()
    file.seek(0)
    assert [difference.saga for difference in verify_export(file).differences] == [json.loads(lines[1])["id"]]


async def test_pages_and_age(ledger: Ledger, admin_dsn: str) -> None:
    """The export continues past a page in which no saga is old enough."""
    *recent, old = [saga.id for saga in create_contenders(ledger, 251, "{:03}/run")]
    await ledger.unwind(old, 0)
    cutoff = datetime.now(UTC)
    with psycopg.connect(admin_dsn) as connection:
        connection.execute("select rescind.unwind(id, 0, 1) from unnest(%s::text[]) as id", [recent])
    assert [json.loads(line)["id"] for line in (await export(ledger, old))[1:-1]] == [*recent, old]
    assert [json.loads(line)["id"] for line in (await export(ledger, old, older_than=cutoff))[1:-1]] == [old]
