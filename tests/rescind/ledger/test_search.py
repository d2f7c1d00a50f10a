"""Filtered lists agree with a scan of all sagas, cost the same in a larger ledger, and store no plain reference."""

import itertools
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

import psycopg
import pytest

from benchmarks import filtered_lists
from rescind._core.contract._models import Repeat
from rescind._core.ledger._requests import BeginRequest, FinishRequest
from rescind._core.ledger._results import EffectAddress
from rescind._core.ledger._search import SagaFilter, SagaSearch
from rescind._core.protocol._keys import seal_digest
from rescind._core.protocol._labels import SagaLabels
from rescind._core.protocol._states import OperatorAction, UndoOutcome
from rescind._core.protocol._status import SagaStatus
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger, install
from tests.rescind.encryption import vault
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import EXACT, undoing

pytestmark = pytest.mark.ci

ENDINGS = ("running", "sealed", "done", "partly_undone", "undone", "needs_a_person", "not_clean")


async def record_saga(
    ledger: Ledger, name: str, ending: str, tool: str = "pay", reference: str | None = None, **options: Any
) -> str:
    saga = f"ns/{name}/run"
    steps = [EffectAddress(saga, 0, f"{name}/run/step#{n}", (n,)) for n in (1, 2)]
    options.setdefault("labels", SagaLabels(workflow_type=name.partition("-")[0], reference=reference))
    for at, used in zip(steps, ("mail", tool), strict=True):
        call = {"version": 1, "repeat": Repeat.DEDUPLICATED, "digest": at.key, "request": {}, "ttl": 30}
        await ledger.begin(at, BeginRequest(tool=used, owner="run", **call, **options))
        await ledger.finish(at, 1, FinishRequest(AttemptOutcome.APPLIED, result={}))
    if ending in ("sealed", "done", "partly_undone"):
        await ledger.seal(saga, 0, seal_digest(at.key for at in steps))
        if ending != "sealed":
            await ledger.promote(saga)
        if ending == "partly_undone":
            await ledger.record_explicit_undo(steps[1])
    elif ending != "running":
        await ledger.unwind(saga, 0)
        for at, is_undone in zip(steps, (True, ending == "undone"), strict=True):
            attempt = (await undoing(ledger, at)).attempt
            outcome = (UndoOutcome.UNDONE, EXACT) if is_undone else (UndoOutcome.CONFLICT,)
            await ledger.undo_finish(at, attempt, *outcome)
        if ending == "not_clean":
            await ledger.resolve(steps[1], OperatorAction.WAIVE, who="anna")
    return saga


async def find_names(ledger: Ledger, **conditions: Any) -> list[str]:
    return [saga.id.split("/")[1] for saga in await SagaSearch(ledger).find(SagaFilter(**conditions), 100)]


@pytest.fixture(scope="module")
def own_dsn(server: Server) -> str:
    dsn = server.create_database("search")
    install(dsn, workers=["worker"])
    return dsn


@pytest.fixture
async def empty(server: Server, own_dsn: str) -> AsyncIterator[Ledger]:
    with psycopg.connect(own_dsn) as admin:
        admin.execute(
            "set session_replication_role = replica; truncate rescind.saga, rescind.journal cascade"
        )
    async with Ledger(server.dsn("search", "worker")) as ledger:
        yield ledger


async def test_every_combination_of_filters_pages_through_the_matches_of_a_scan(empty: Ledger) -> None:
    tools: dict[str, str] = {}
    for n, (ending, kind, tool) in enumerate(itertools.product(ENDINGS, ("Trip", "Shop"), ("pay", "ship"))):
        tools[await record_saga(empty, f"{kind}-{n}", ending, tool, f"Order {n % 3}")] = tool
    search = SagaSearch(empty)
    everything = await search.find(SagaFilter(), 100)
    assert {saga.status for saga in everything} == {*ENDINGS} - {"sealed"}
    statuses = [(), (SagaStatus.UNDONE, SagaStatus.RUNNING), *((status,) for status in SagaStatus)]
    times = [(None, None), (everything[22].started, everything[3].started)]
    for status, kind, tool, reference, (since, until) in itertools.product(
        statuses, (None, "Trip"), (None, "pay"), (None, "Order 1"), times
    ):
        wanted = SagaFilter(status, kind, tool, reference, since, until)
        found = page = await search.find(wanted, 3)
        while len(page) == 3:
            page = await search.find(wanted, 3, after=(page[-1].started, page[-1].id))
            found = [*found, *page]
        assert found == [
            saga
            for saga in everything
            if (not status or saga.status in status)
            and kind in (None, saga.workflow_type)
            and tool in (None, tools[saga.id])
            and reference in (None, saga.reference)
            and (since is None or since <= saga.started < until)
        ], wanted
    assert (await empty.verify()).differences == []


@pytest.mark.parametrize("ending", ["running", "done"])
async def test_reference_matches_in_full_or_by_a_number_and_stays_text(empty: Ledger, ending: str) -> None:
    odd = "100% 1e+5 \\u0000 \0 '; -- <rescind-encrypted:text:k:AAAA> Zoë"
    await record_saga(empty, "A-1", ending, reference="Order #1001, Berlin")
    await record_saga(empty, "A-2", ending, reference=odd)
    await record_saga(empty, "A-3", ending)
    expected = {"order  1001 BERLIN": ["A-1"], "1001": ["A-1"], "Order": [], "100": [], "%": [], odd: ["A-2"]}
    expected |= {"A-3": ["A-3"], "A-1": []}
    assert {text: await find_names(empty, reference=text) for text in expected} == expected
    assert (await SagaSearch(empty).describe(["ns/A-2/run"]))[0].reference == odd


async def test_encrypted_reference_is_found_only_with_the_keys(
    server: Server, own_dsn: str, empty: Ledger
) -> None:
    await record_saga(empty, "A-before", "done", reference="Order 1001")
    async with Ledger(server.dsn("search", "worker"), keys=vault.make_keys("search")) as keyed:
        await record_saga(keyed, "A-done", "done", reference="PLANTED 1001")
        at = EffectAddress("ns/A-waits/run", 0, "A-waits/run/pay#1", (1,))
        labels = SagaLabels(workflow_type="A", reference="PLANTED 1001")
        await keyed.ask(at, run="run", digest="d", people=1, seconds=60, shown={}, labels=labels)
        assert await find_names(keyed, reference="1001", workflow_type="A") == [
            "A-waits",
            "A-done",
            "A-before",
        ]
        assert (await SagaSearch(keyed).describe([at.saga]))[0].reference == "PLANTED 1001"
    assert await find_names(empty, reference="1001") == ["A-before"]
    assert await find_names(empty, workflow_type="A", tool="pay") == ["A-done", "A-before"]
    with psycopg.connect(own_dsn) as admin:
        for table in ("saga", "journal", "saga_index"):
            assert "planted" not in str(admin.execute(f"table rescind.{table}").fetchall()).lower()


async def test_saga_that_waits_before_its_first_step_is_found(
    server: Server, own_dsn: str, empty: Ledger
) -> None:
    def at(name: str, run: str = "run") -> EffectAddress:
        return EffectAddress(f"ns/{name}/{run}", 0, f"{name}/{run}/first", (1,))

    labels, request = (
        SagaLabels(workflow_type="A", reference="PLANTED 7"),
        {"digest": "d", "people": 1, "seconds": 60},
    )
    await empty.acquire(at("holder"), ["stock"])
    await empty.ask(at("earlier-release"), run="run", shown={"tool": "wire"}, **request)
    predecessor = await record_saga(empty, "restart", "running")
    async with Ledger(server.dsn("search", "worker"), keys=vault.make_keys("search")) as keyed:
        assert await keyed.acquire(at("waiter"), ["stock"], labels=labels)
        assert await keyed.acquire(at("restart", "second"), [], replaces=predecessor, labels=labels)
        await keyed.ask(at("asker"), run="run", shown={"tool": "wire"}, tool="wire", **request)
        assert await find_names(keyed, reference="7", workflow_type="A") == ["restart", "waiter"]
    assert await find_names(empty, tool="wire") == ["asker", "earlier-release"]
    await empty.unwind(at("asker").saga, 0)
    assert await find_names(empty, tool="wire", statuses=(SagaStatus.UNDONE,)) == ["asker"]
    assert (await empty.verify()).differences == []
    with psycopg.connect(own_dsn) as admin:
        assert "planted" not in str(admin.execute("table rescind.journal").fetchall()).lower()


async def test_upgrade_indexes_earlier_sagas_and_purge_removes_them(server: Server) -> None:
    dsn = server.create_database("search_upgrade")
    install(dsn)
    origin = {"workflow_id": "Old-1", "workflow_type": "Old", "task_queue": "shop"}
    async with Ledger(dsn) as stopped:  # the installer refuses beside a worker of so old a ledger
        await record_saga(stopped, "Old-1", "done", labels=None, origin=origin)
        await record_saga(stopped, "Parent-2", "undone", labels=None, origin=origin)  # the steps of a child
    with psycopg.connect(dsn) as admin:
        admin.execute("delete from rescind.saga_index; update rescind.installed set version = 5")
    install(dsn)
    async with Ledger(dsn) as ledger:
        assert await find_names(ledger, tool="pay") == ["Parent-2", "Old-1"]
        assert await find_names(ledger, workflow_type="Old") == ["Old-1"]
        assert await find_names(ledger, reference="Old-1") == ["Old-1"]
        assert (await ledger.purge(older_than=timedelta(0))).purged == 2
        assert await find_names(ledger, tool="pay") == []


@pytest.mark.release
def test_five_times_the_sagas_read_about_the_same_buffers(server: Server) -> None:
    ledgers = {count: server.create_database(f"lists_{count}") for count in (600, 3000)}
    for count, dsn in ledgers.items():
        filtered_lists.fill_ledger(dsn, count)
    costs = filtered_lists.compare(ledgers, rounds=1)
    # On PostgreSQL 18 every filter reads about 40 more at these sizes.
    assert {name: pair for name, pair in costs.items() if pair[1].buffers > 1.15 * pair[0].buffers + 45} == {}


async def test_workflow_type_is_found_in_any_case(empty: Ledger) -> None:
    for name, ending in (
        ("Trip-1", "done"),
        ("TRIP-2", "undone"),
        ("Trip-3", "running"),
        ("Order-4", "done"),
    ):
        await record_saga(empty, name, ending)
    assert await find_names(empty, workflow_type="trip") == ["Trip-3", "TRIP-2", "Trip-1"]
