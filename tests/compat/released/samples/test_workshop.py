"""What release 0.4.0 added to the ledger still has its effect when the current code searches and undoes the sagas."""

import json
from collections.abc import Iterator
from datetime import timedelta

import pytest

from rescind._core._timings import TIMINGS
from rescind._core.ledger._search import SagaFilter, SagaSearch
from rescind._operator._find_saga import get_short_name
from rescind.cli._app import app
from rescind.ledger import Ledger
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import TEST_KEYS
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.record_workshop import REPAIRED_NAMESPACE, WorkshopSession, promote_version
from tests.compat.released.samples.workshop import SHELVES, run_workshop
from tests.compat.released.workers import create_environment
from tests.rescind.ledger.postgres import Server
from tests.rescind.sagas import until
from tests.support.commands import invoke_async, long_deadlines, point_at

__all__ = ["long_deadlines"]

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


@pytest.mark.release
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
    release: str, restore: Restore, shelves: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    shelves.update(json.loads((FOLDER / release / "workshop_shelves.json").read_text()))
    del shelves["hold stuck"]
    dsn, before = restore("workshop")["RESCIND_LEDGER_DSN"], dict(shelves)
    monkeypatch.setenv("RESCIND_KEYS", TEST_KEYS)
    with own_temporal() as address, point_at(address, "default", dsn):
        async with run_workshop(address, dsn, keys=TEST_KEYS), Ledger(dsn, keys=TEST_KEYS) as ledger:

            async def undo(name: str, code: int = 0) -> list[str]:
                """Return the state of each step afterwards."""
                (saga,) = await ledger.sagas_of(name, 1)
                result = await invoke_async(app, "undo", saga.id, "--yes", "--note", "recalled")
                assert result.code == code, result
                return [effect.state for effect in (await ledger.show(saga.id)).effects]

            # Later sagas, one of them purged, have changed each price and rely on the insurance.
            assert await undo("before-purged", code=3) == ["stuck"]
            assert await undo("earlier", code=3) == ["stuck"] * 3
            assert shelves == before

            for name in ("labelled", "encrypted-commit", "amended"):
                assert set(await undo(name)) == {"undone"}, name
            assert (await ledger.verify()).differences == []
    for name in ("labelled", "encrypted-commit", "amended"):
        assert shelves[f"price {name}"] == "10.00 ff"
        assert not {f"insure {name}", f"varnish {name}"} & set(shelves)
    assert shelves["reason amended"] == before["reason amended"], "`saga.undo` had undone this step"


@pytest.mark.release
@pytest.mark.parametrize("is_current", [True, False])
async def test_pinned_step_is_undone_by_its_recorded_version(
    release: str, restore: Restore, shelves: dict[str, str], is_current: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The new Temporal server does not know the run, so only the ledger has its task queue and version."""
    shelves.update(json.loads((FOLDER / release / "workshop_shelves.json").read_text()))
    dsn = restore("workshop")["RESCIND_LEDGER_DSN"]
    with own_temporal() as address, point_at(address, "default", dsn):
        async with run_workshop(address, dsn), Ledger(dsn) as ledger:
            (saga,) = await ledger.sagas_of("pinned", 1)
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("rescind._operator._pollers._POLLER_RECHECKS", 0)
                unserved = await invoke_async(app, "undo", saga.id, "--yes")
            assert (unserved.code, "'workshop-versioned'" in unserved.err) == (4, True), unserved
            assert shelves["price pinned"] == "12.50 fe"

            async with run_workshop(address, dsn, is_versioned=True) as client:
                if is_current:
                    await until(lambda: promote_version(client), within=120)
                else:  # The undo first waits this long on the plain queue, which only a current version serves.
                    monkeypatch.setattr(TIMINGS, "worker_wait", timedelta(seconds=20))
                result = await invoke_async(app, "undo", saga.id, "--yes")
            assert result.code == 0, result
            (effect,) = (await ledger.show(saga.id)).effects
    assert (effect.state, effect.restoration["detail"], shelves["price pinned"]) == (
        "undone",
        None,
        "10.00 ff",
    )


@pytest.mark.release
@pytest.mark.usefixtures("shelves")
async def test_commands_print_the_same_json_fields(release: str, server: Server) -> None:
    """The whole session runs again, because most commands need a running workflow."""
    with own_temporal() as address:
        session = WorkshopSession(create_environment(server, f"workshop_{release}", address))
        await session.run()
    assert find_breaks(load_snapshot(f"{release}/workshop_commands.json"), session.commands) == []
