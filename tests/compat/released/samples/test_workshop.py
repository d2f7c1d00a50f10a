"""What release 0.4.0 added to the ledger still has its effect when the current code searches and undoes the sagas."""

import asyncio
import json
from collections.abc import Iterator

import pytest
from typer.testing import CliRunner

from rescind._core.ledger._search import SagaFilter, SagaSearch
from rescind.cli._app import app
from rescind.cli._find_saga import get_short_name
from rescind.ledger import Ledger
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import TEST_KEYS
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.record_workshop import REPAIRED_NAMESPACE, WorkshopSession
from tests.compat.released.samples.workshop import SHELVES, run_workshop
from tests.compat.released.workers import create_environment
from tests.rescind.ledger.postgres import Server

pytestmark = [pytest.mark.ci, pytest.mark.parametrize("release", list_releases("workshop_ledger.sql.gz"))]

MATCHES = {
    SagaFilter(reference="order #17: 50%+ off"): {"labelled"},
    SagaFilter(reference="17", workflow_type="Framing"): {"labelled"},
    SagaFilter(reference="99"): {"encrypted-commit"},
    SagaFilter(reference="18"): {"queued"},
    SagaFilter(reference="regretted"): {"regretted"},
    SagaFilter(workflow_type="Exhibit"): set(),
    SagaFilter(tool="activity.engrave"): {
        *("kept", "approved", "rejected", "lost-confirmed", "lost", "holder", "encrypted-waiting")
    },
}


@pytest.fixture
def shelves() -> Iterator[dict[str, str]]:
    yield SHELVES
    SHELVES.clear()


async def test_sagas_are_found_by_label_tool_and_status(restore: Restore) -> None:
    async with Ledger(restore("workshop")["RESCIND_LEDGER_DSN"], connections=1, keys=TEST_KEYS) as ledger:
        search = SagaSearch(ledger)
        found = {wanted: await search.find(wanted, 100) for wanted in MATCHES}
        assert {wanted: {get_short_name(saga.id) for saga in found[wanted]} for wanted in found} == MATCHES
        assert found[SagaFilter(reference="99")][0].reference == "Secret order 99"
        for saga in await ledger.sagas("", 100):
            assert saga.id in [each.id for each in await search.find(SagaFilter((saga.status,)), 100)]


async def test_directory_lock_tombstone_and_progress_of_a_repair_remain(restore: Restore) -> None:
    async with Ledger(restore("workshop")["RESCIND_LEDGER_DSN"], connections=1, keys=TEST_KEYS) as ledger:
        locks = {(lock.resource, get_short_name(lock.saga), lock.state) for lock in await ledger.locks()}
        assert ("store/east", "holder", "held") in locks
        assert (await ledger.find_purged("purged")).has_effects
        assert list((await ledger.plan_scan(REPAIRED_NAMESPACE)).scanned) == ["first-run"]


@pytest.mark.release
async def test_undo_uses_the_recorded_before_images_digests_conflicts_and_reasons(
    release: str, restore: Restore, shelves: dict[str, str]
) -> None:
    shelves.update(json.loads((FOLDER / release / "workshop_shelves.json").read_text()))
    del shelves["hold stuck"]
    environment, before = restore("workshop"), dict(shelves)
    dsn = environment["RESCIND_LEDGER_DSN"]
    with own_temporal() as address:
        variables = environment | {"TEMPORAL_ADDRESS": address, "RESCIND_KEYS": TEST_KEYS}
        async with run_workshop(address, dsn, keys=TEST_KEYS), Ledger(dsn, keys=TEST_KEYS) as ledger:

            async def undo(name: str) -> list[str]:
                """Return the state of each step afterwards."""
                (saga,) = await ledger.sagas_of(name, 1)
                command = ["undo", saga.id, "--yes", "--note", "recalled"]
                await asyncio.to_thread(CliRunner().invoke, app, command, env=variables)
                return [effect.state for effect in (await ledger.show(saga.id)).effects]

            # Later sagas, one of them purged, have changed each price and rely on the insurance.
            assert await undo("before-purged") == ["stuck"]
            assert await undo("earlier") == ["stuck"] * 3
            assert shelves == before

            for name in ("labelled", "encrypted-commit", "amended"):
                assert set(await undo(name)) == {"undone"}, name
            assert (await ledger.verify()).differences == []
    for name in ("labelled", "encrypted-commit", "amended"):
        assert shelves[f"price {name}"] == "10.00 ff"
        assert not {f"insure {name}", f"varnish {name}"} & set(shelves)
    assert shelves["reason amended"] == before["reason amended"], "`saga.undo` had undone this step"


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("shelves")
async def test_commands_print_the_same_json_fields(release: str, server: Server) -> None:
    """The whole session runs again, because most commands need a running workflow."""
    with own_temporal() as address:
        session = WorkshopSession(create_environment(server, f"workshop_{release}", address))
        await session.run()
    assert find_breaks(load_snapshot(f"{release}/workshop_commands.json"), session.commands) == []
