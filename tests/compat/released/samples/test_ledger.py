"""The current code opens a release's ledger and export, and undoes its sagas without their workflow histories."""

import asyncio
import json
from collections.abc import Iterator

import pytest
from typer.testing import CliRunner

from rescind._core.ledger._errors import LedgerKeyUnavailable
from rescind._operator._find_saga import get_short_name
from rescind.cli._app import app
from rescind.ledger import Ledger, verify_export
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, list_releases
from tests.compat.released.samples import TEST_KEYS, read_compressed
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.gallery import WALLS, run_gallery

pytestmark = [pytest.mark.ci, pytest.mark.parametrize("release", list_releases("gallery_ledger.sql.gz"))]

OUTSTANDING = {
    **dict.fromkeys(["plan", "quick-commit", "mixed-commit", "encrypted-commit"], "committed"),
    **dict.fromkeys(["keyed-commit~a", "keyed-commit~b"], "committed"),
    "holder": "open",
}
"""The sagas whose effects remain."""


@pytest.fixture
def environment(restore: Restore) -> dict[str, str]:
    return restore("gallery")


@pytest.fixture
def walls(release: str) -> Iterator[dict[str, str]]:
    WALLS.update(json.loads((FOLDER / release / "gallery_walls.json").read_text()))
    yield WALLS
    WALLS.clear()


async def find_outstanding(ledger: Ledger) -> dict[str, tuple[str, str]]:
    """Return the ID and state of each saga whose effects remain, by `WORKFLOW_ID[~KEY]`."""
    sagas = [saga for saga in await ledger.sagas("", 100) if saga.standing]
    return {get_short_name(saga.id): (saga.id, saga.state) for saga in sagas}


async def test_restored_ledger_has_its_sagas_lock_and_tombstone(environment: dict[str, str]) -> None:
    async with Ledger(environment["RESCIND_LEDGER_DSN"], connections=1, keys=TEST_KEYS) as ledger:
        assert {name: state for name, (_, state) in (await find_outstanding(ledger)).items()} == OUTSTANDING
        assert [(lock.resource, get_short_name(lock.saga)) for lock in await ledger.locks()] == [
            ("rooms/1", "holder")
        ]
        assert (await ledger.find_purged("purged", key="a")).has_effects
        assert (await ledger.verify()).differences == []


async def test_encrypted_saga_is_readable_only_with_its_keys(environment: dict[str, str]) -> None:
    async with Ledger(environment["RESCIND_LEDGER_DSN"], connections=1, keys=TEST_KEYS) as ledger:
        (saga,) = await ledger.sagas_of("encrypted-commit", 1)
        assert (await ledger.show(saga.id)).effects[0].before == {"colour": "white encrypted-commit paint"}
    async with Ledger(environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
        with pytest.raises(LedgerKeyUnavailable):
            await ledger.show(saga.id)


def test_export_verifies_without_keys(release: str) -> None:
    lines = read_compressed(FOLDER / release / "gallery_export.jsonl.gz").splitlines(keepends=True)
    header, *records, _ = map(json.loads, lines)
    verified = verify_export(lines)
    assert (header["format"], [record["type"] for record in records].count("purged")) == (1, 1)
    assert (verified.sagas, verified.differences) == (len(records) - 1, [])


@pytest.mark.release
async def test_undo_removes_the_effects_of_all_but_the_purged_saga(
    environment: dict[str, str], walls: dict[str, str]
) -> None:
    dsn, purged_picture = environment["RESCIND_LEDGER_DSN"], walls["purged~a hang"]
    painted = [wall for wall in walls if wall.endswith("paint")]
    with own_temporal() as address:
        variables = environment | {"TEMPORAL_ADDRESS": address, "RESCIND_KEYS": TEST_KEYS}
        async with run_gallery(address, dsn, keys=TEST_KEYS), Ledger(dsn, keys=TEST_KEYS) as ledger:
            sagas = [saga for saga, _ in (await find_outstanding(ledger)).values()]
            sagas.append((await ledger.find_purged("purged", key="a")).id)
            results = [
                await asyncio.to_thread(CliRunner().invoke, app, ["undo", saga, "--yes"], env=variables)
                for saga in sagas
            ]
            assert [getattr(result.exception, "code", result.exit_code) for result in results] == [0] * len(
                OUTSTANDING
            ) + [2], results
            assert (await find_outstanding(ledger), await ledger.locks()) == ({}, [])
            assert (await ledger.verify()).differences == []
    assert walls == {wall: f"white {wall}" for wall in painted} | {"purged~a hang": purged_picture}
