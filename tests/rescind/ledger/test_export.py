"""An export is verified without a database or keys, and any damage to it is found."""

import hashlib
import io
import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg
import pytest

from rescind._core.ledger._requests import FinishRequest
from rescind._core.ledger._retention import ExportWriter
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger, verify_export
from tests.rescind.encryption.vault import make_keys
from tests.rescind.ledger import steps
from tests.rescind.ledger.contenders import create_contenders

pytestmark = pytest.mark.ci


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
            await client.finish(saga.at("a"), 1, FinishRequest(AttemptOutcome.APPLIED, result=result))
        await steps.undone(ledger, purged.at("a"))
        await admin.purge(older_than=timedelta(), prefix=purged.id)
        assert b"SECRET" not in b"".join(await export(admin, plain.id))
    return await export(ledger, plain.id)


def test_intact_export_verifies_without_differences(lines: list[bytes]) -> None:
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


@pytest.mark.parametrize(
    ("convert", "cause"),
    [
        (lambda text: text.replace("\n", "\r\n").encode(), "CRLF"),
        (lambda text: text.encode("utf-8-sig"), "byte order mark"),
        (lambda text: text.encode("utf-16"), "UTF-16"),
        (lambda text: text.rstrip().encode(), "last line end"),
        (lambda _: b"[" * 100_000, "nested too deeply"),
    ],
)
def test_converted_file_is_reported_with_the_cause(convert: Callable[[str], bytes], cause: str) -> None:
    ExportWriter(file := io.BytesIO()).finish()
    (difference,) = verify_export(io.BytesIO(convert(file.getvalue().decode()))).differences
    assert cause in difference.what


def test_line_over_the_limit_is_not_read_to_its_end(tmp_path: Path) -> None:
    with (tmp_path / "export.jsonl").open("w+b") as file:
        file.write(b'{"type": ')
        file.truncate(2**31)
        file.seek(0)
        (difference,) = verify_export(file).differences
        assert ("limit" in difference.what, file.tell()) == (True, 2**28 + 1)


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


async def test_export_with_a_cutoff_pages_through_sagas_that_started_together(
    ledger: Ledger, admin_dsn: str
) -> None:
    sagas = [saga.id for saga in create_contenders(ledger, 251, "{:03}/run")]
    with psycopg.connect(admin_dsn) as connection:
        connection.execute(
            "insert into rescind.saga (id, started) select unnest(%s::text[]), now()", [sagas[::-1]]
        )
    lines = await export(ledger, sagas[0], older_than=timedelta())
    assert [json.loads(line)["id"] for line in lines[1:-1]] == sagas
