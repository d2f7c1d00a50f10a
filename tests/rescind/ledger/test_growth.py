"""What a ledger call reads grows neither with a resource's history nor with its saga, and a request is stored twice."""

import json
import random
from collections.abc import Iterator

import psycopg
import pytest

from benchmarks.ledger_growth import HISTORIES, LONG_SAGAS, Probe, Reads, open_probe
from rescind._core.contract._models import Repeat
from rescind._core.ledger._requests import BeginRequest, FinishRequest, UndoBeginRequest
from rescind._core.ledger._results import EffectAddress, StepIsolation
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._states import UndoOutcome
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import EXACT, applied, undoing

pytestmark = pytest.mark.release

SLACK = 15
"""Deleted index entries are read once more, and a few calls leave a varying number of them."""


def find_growth(small: dict[str, Reads], large: dict[str, Reads]) -> dict[str, tuple[int, int]]:
    rows = {call: (small[call].rows, large[call].rows) for call in small}
    return {call: (few, many) for call, (few, many) in rows.items() if not 0 < many <= few + SLACK}


@pytest.mark.parametrize("has_fresh_statistics", [True, pytest.param(False, marks=pytest.mark.release)])
def test_rows_read_do_not_grow(server: Server, has_fresh_statistics: bool) -> None:
    dsn = server.create_database(f"growth_{has_fresh_statistics}")
    with open_probe(dsn, has_fresh_statistics=has_fresh_statistics) as probe:
        growth = {
            f"history of {title}": find_growth(*probe.measure_history(title, (20, 100)))
            for title in HISTORIES
        } | {
            title: find_growth(probe.measure_long_saga(title, 10), probe.measure_long_saga(title, 60))
            for title in LONG_SAGAS
        }
    assert {title: calls for title, calls in growth.items() if calls} == {}


@pytest.fixture(scope="module")
def probe(server: Server) -> Iterator[Probe]:
    with open_probe(server.create_database("growth_cases"), has_fresh_statistics=True) as opened:
        yield opened


def begin_in_sql(probe: Probe, name: str, digest: str, isolation: dict[str, object]) -> None:
    options = json.dumps({"isolation": isolation})
    probe.run(
        f"rescind.begin_step(id('{name}'), 0, key('{name}', 1), '{{1}}', 'tool', 1, 'deduplicated', {digest},"
        " '{}', 60,"
        f" 'run', null, '{options}')"
    )


def test_search_for_an_undone_id_skips_earlier_sagas(probe: Probe) -> None:
    rows: list[int] = []
    for size in (20, 100):
        old, undone, new = (f"{name} {size}" for name in ("old", "undone", "new"))
        kind = f"'{json.dumps({'resource': old, 'has_id': True})}'"
        probe.run(f"apply('{old}', 1, {kind}), commit_saga('{old}'), copy_saga('{old}', 1, {size})")
        probe.run(f"apply('{undone}', 1, {kind}), undo('{undone}', 1, true)")
        [(paths,)] = probe.connection.execute("select resources from effect where saga = id(%s)", [old])
        begin_in_sql(probe, new, f"md5('{undone}1')", {"resources": paths})
        probe.connection.execute("analyze effect, resource_use")
        search = f"find_undone_effect(id('{new}'), key('{new}', 1), 'id:{undone}1', false)"
        rows.append(probe.count(search).rows)
        assert list(probe.connection.execute(f"select {search} ->> 'saga'".encode())) == [
            (f"ns/{undone}/run",)
        ]
    assert rows[1] <= rows[0] + SLACK


def commit_under_locks(probe: Probe, name: str, locks: dict[str, str], **isolation: object) -> None:
    probe.run(f"acquire(id('{name}'), 0, 'locks', '{json.dumps({'locks': locks, 'take': True})}')")
    begin_in_sql(probe, name, f"'{name}'", {"detects_conflicts": True, **isolation})
    probe.run(
        f"finish(id('{name}'), key('{name}', 1), '{{1}}', 1, 'applied', '{{}}', true, false, 0, null, '{{}}')"
    )
    probe.run(f"commit_saga('{name}')")


@pytest.mark.parametrize("shared", [20, 60])
def test_conflict_is_found_under_any_path_of_two_large_locks(probe: Probe, shared: int) -> None:
    paths = [f"{shared:08}{number:08}/" for number in range(80)]
    locks = {path: f"lock {number // 40}" for number, path in enumerate(paths)}
    commit_under_locks(probe, f"earlier {shared}", locks, resources=paths[::40])
    commit_under_locks(probe, f"later {shared}", {paths[shared]: "another spelling"})
    [(conflict,)] = probe.connection.execute("select conflict_of(key(%s, 1), null)", [f"earlier {shared}"])
    assert conflict == {"saga": f"ns/later {shared}/run"}


async def test_equal_call_without_baseline_or_fingerprint_is_listed(ledger: Ledger) -> None:
    own, twin = (EffectAddress(f"namespace/{name}/run", 0, f"{name}/run/a", (1,)) for name in ("own", "twin"))
    for at in (own, twin):
        await ledger.begin(
            at,
            BeginRequest(
                tool="t",
                version=1,
                repeat=Repeat.NEVER,
                digest="twins",
                request={},
                ttl=30,
                owner="run",
                isolation=StepIsolation(),
            ),
        )
    await ledger.remember(own, 1, {})
    await ledger.finish(twin, 1, FinishRequest(AttemptOutcome.APPLIED, result={"value": 7}))
    assert await ledger.list_equal_calls(own) == [{"value": 7}]


async def test_large_values_are_stored_in_the_row_and_the_journal_only(
    ledger: Ledger, admin_dsn: str
) -> None:
    at = EffectAddress("namespace/large/run", 0, "large/run/a", (1,))
    request, before, result = (random.Random(seed).randbytes(50_000).hex() for seed in range(3))
    size_sql = "select pg_table_size('rescind.effect') + pg_table_size('rescind.journal')"
    with psycopg.connect(admin_dsn, autocommit=True) as connection:
        [(initial,)] = connection.execute(size_sql)
        await ledger.begin(
            at,
            BeginRequest(
                tool="tool", version=1, repeat=Repeat.NEVER, digest="d", request=request, ttl=30, owner="run"
            ),
        )
        await ledger.remember(at, 1, before)
        await ledger.finish(at, 1, FinishRequest(AttemptOutcome.APPLIED, result=result))
        permit = await undoing(ledger, at)
        await ledger.undo_finish(at, permit.attempt, UndoOutcome.UNDONE, EXACT)
        [(final,)] = connection.execute(size_sql)
    assert (permit.request, permit.before, permit.result) == (request, before, result)
    assert final - initial < 770_000  # six copies of 100 kB, and some pages of overhead
    assert (await ledger.verify(at.saga)).differences == []


async def test_pages_of_a_child_keep_equal_positions_together(ledger: Ledger) -> None:
    saga = "namespace/child-pages/run"
    positions = {"before": (1,), "a": (2, 1), "b": (2, 2), "c": (2, 2), "d": (2, 3, 1), "after": (3,)}
    for name, seq in positions.items():
        await applied(ledger, EffectAddress(saga, 0, f"{saga}/{name}", seq))
    first = await ledger.part(saga, 0, (2,), limit=2)
    rest = await ledger.part(saga, 0, (2,), below=first[-1].seq, limit=2)
    assert [[row.key[-1] for row in page] for page in (first, rest)] == [["d", "c", "b"], ["a"]]


async def apply_equal_call(ledger: Ledger, workflow: str, step: int, *resources: str) -> EffectAddress:
    at = EffectAddress(f"namespace/{workflow}/run", 0, f"{workflow}/run/{step}", (step,))
    isolation = StepIsolation(resources=resources, detects_conflicts=bool(resources) or None)
    digest = f"equal call on {resources}"
    await ledger.begin(
        at,
        BeginRequest(
            tool="t",
            version=1,
            repeat=Repeat.NEVER,
            digest=digest,
            request={},
            ttl=30,
            owner="run",
            isolation=isolation,
        ),
    )
    await ledger.remember(at, 1, {})
    await ledger.finish(at, 1, FinishRequest(AttemptOutcome.APPLIED, result={}))
    return at


async def roll_back(ledger: Ledger, at: EffectAddress) -> UndoGo:
    permit = await ledger.undo_begin(at, UndoBeginRequest(ttl=30, whole=False))
    assert isinstance(permit, UndoGo)
    await ledger.undo_finish(at, permit.attempt, UndoOutcome.UNDONE, EXACT)
    return permit


@pytest.mark.parametrize("order", [(2, 1, 0), (0, 2, 1), (1, 2, 0)])
async def test_conflict_lasts_until_all_later_steps_are_undone(
    ledger: Ledger, order: tuple[int, ...]
) -> None:
    name = "".join(map(str, order))
    earlier = await apply_equal_call(ledger, f"earlier-{name}", 1, name)
    later = [await apply_equal_call(ledger, f"later-{name}", step, name) for step in (1, 2, 3)]
    for index in order:
        assert await ledger.conflict_of(earlier.key) == later[0].saga
        await roll_back(ledger, later[index])
    assert await ledger.conflict_of(earlier.key) is None


async def test_baseline_is_stale_only_if_an_equal_call_was_undone_since(ledger: Ledger) -> None:
    first, second = [await apply_equal_call(ledger, f"baseline-{number}", 1) for number in (1, 2)]
    assert not (await roll_back(ledger, first)).is_baseline_stale
    assert (await roll_back(ledger, second)).is_baseline_stale
    assert not (await roll_back(ledger, await apply_equal_call(ledger, "baseline-3", 1))).is_baseline_stale


async def test_outline_has_only_the_selected_steps(ledger: Ledger) -> None:
    saga = "namespace/outline/run"
    for position, step in enumerate(("a#1", "a#1/b#1", "a#10", "c#1")):
        await applied(ledger, EffectAddress(saga, 0, f"outline/run/{step}", (position,)))
    under = await ledger.outline(saga, under="outline/run/a#1")
    listed = await ledger.outline(saga, keys=["outline/run/c#1", "outline/run/missing#1"])
    positions = [[effect.seq for effect in outline.effects] for outline in (under, listed) if outline]
    assert positions == [[(0,), (1,)], [(3,)]]
