"""A workflow ID's earlier sagas add no cost to a call, and the call's answer does not depend on an index."""

from collections.abc import Iterator
from typing import Any

import pytest

from benchmarks.ledger_growth import Probe, open_probe
from rescind._operator._errors import Stopped
from rescind._operator._find_saga import find_saga
from rescind.ledger import Ledger
from tests.rescind.ledger.postgres import Server

pytestmark = pytest.mark.ci

HELPERS = """
-- Until a purge is flushed, PostgreSQL cannot mark its index entries as dead, and each call would read them again.
set synchronous_commit = on;
set session_replication_role = replica;
create function add_saga(name text, saga_state text, step_state text, result_id text, request_digest text = 'same')
returns void language plpgsql as $$
begin
    insert into saga (id, state) values ('ns/' || name, saga_state);
    insert into effect (key, saga, seq, tool, digest, state, stage, fingerprint, first_turn)
    values (name || '/step#1', 'ns/' || name, '{1}', 'tool', request_digest, step_state,
        stage_of(step_state, true, false, '{}', null), result_id, nextval('turn'));
end $$;
create function add_runs(first int, last int) returns void language plpgsql as $$
begin
    for n in first .. last loop
        perform add_saga(name || n, 'committed', 'applied', 'id:' || name || n)
        from unnest(array[
            'sync/run', 'sync/purged', 'desk/run~+', 'cron/run@' || n || '~k', 'cron/purged' || n || '~p']) as name;
        perform add_saga('upsert/run' || n, 'committed', 'applied', 'id:row');
        perform add_saga('refused/run' || n, 'closed', 'undone', 'id:row');
        insert into gate (key, saga, digest, run, shown, people, lasts, asked, until, state)
        values ('refused/run' || n || '/mail#1', 'ns/refused/run' || n, '', '', '{}', 1, 1, now(), now(), 'waiting');
    end loop;
    perform purge_saga(s) from saga as s where id like '%/purged%';
    update effect set first_turn = nextval('turn') where saga like '%new';
end $$;
select add_saga('refused/done', 'committed', 'applied', null), add_saga('refused/waived', 'closed', 'resolved', null),
    add_saga('desk/run~undone', 'closed', 'undone', null), add_saga('desk/run~undoing', 'unwinding', 'undoing', null),
    add_saga('desk/run~new', 'open', 'applied', 'id:new'), add_saga('sync/new', 'open', 'applied', 'id:new'),
    add_saga('upsert/new', 'open', 'applied', 'id:row'), add_saga('sync/twin', 'open', 'applied', 'id:sync/run1'),
    add_saga('sync/late-twin', 'open', 'applied', 'id:sync/purged1');
update effect set stage = 'residue', restoration = '{"grade": "residue"}' where state = 'resolved';
"""

DROP_INDEXES = """do $$ begin
    execute (select 'drop index ' || string_agg(name, ', ') from list_indexes() where definition is not null);
end $$"""

STEPS = "list_workflow_effects('ns/desk/run', '{tool}', '', 100, '%s')"

CALLS: dict[str, tuple[str, list[Any]]] = {
    "earlier_outcomes('ns/cron/next~new')": ("sagas.saga", []),
    "earlier_outcomes('ns/cron/next~k1')": ("sagas.saga", ["ns/cron/run@1~k1"]),
    "earlier_outcomes('ns/cron/next~p1')": ("sagas.saga", ["ns/cron/purged1~p1"]),
    "earlier_outcomes('ns/desk/run~+1')": ("sagas.saga", []),
    "earlier_outcomes('ns/refused/next')": ("sagas.saga", ["ns/refused/waived", "ns/refused/done"]),
    "earlier_outcomes('ns/sync/next')": ("sagas.size()", [10]),
    "conflict_of('sync/new/step#1', null)": ("saga", [None]),
    "conflict_of('desk/run~new/step#1', null)": ("saga", [None]),
    "conflict_of('sync/twin/step#1', null)": ("saga", ["ns/sync/run1"]),
    "conflict_of('sync/late-twin/step#1', null)": ("saga", ["ns/sync/purged1"]),
    "conflict_of('upsert/new/step#1', null)": ("saga.type()", ["string"]),
    "list_saga_ids(null, 'cron', 'k1', 1)": ("ids[*]", ["ns/cron/run@1~k1"]),
    "match_sagas(null, 'sync/run1', 20)": ("ids[*]", ["ns/sync/run1"]),
    "match_sagas('ns', 'cron', 20)": ("ids.size()", [1]),
    "match_sagas('ns', 'desk', 20)": ("ids.size()", [20]),
    "find_purged('cron', null, 'p1', false)": ("id", ["ns/cron/purged1~p1"]),
    "find_purged('sync', 'ns', null, true)": ("state", ["committed"]),
    "list_workflow_sagas('ns/desk', 5)": ('sagas ? (@.state == "open").id', ["ns/desk/run~new"]),
    "list_workflow_sagas('ns/refused', 5)": ("sagas ? (@.standing > 0).id", ["ns/refused/done"]),
    "sagas_of('sync', 5)": ("sagas.size()", [5]),
    "find_unfinished_sibling('ns/desk/run~+9999')": ("saga", [""]),
    "find_later_saga('ns/desk/run~new', '{missing}')": ("saga", [""]),
    STEPS % '{"later_than": "desk/run~new/step#1"}': ("effects.saga", []),
    STEPS % '{"states": ["undoing", "undone", "resolved"]}': ("effects.state", ["undoing", "undone"]),
    "gates('', 10)": ("gates[*]", []),
    "read_gauges('ns')": ("approvals_pending", [0]),
    "list_cases()": ("cases[*]", []),
    "desk('', 10)": ("sagas[*]", []),
    "list_waiting_steps('ns', 'tool')": ("steps[*]", []),
    "find_sagas('{being_undone}', null, null, null, '-infinity', 'infinity', '', 5)": ("sagas.size()", [1]),
    "export_page('', '', (select started from saga where id = 'ns/refused/done'))": ("lines.size()", [3]),
}
"""Each call, a JSON path in its answer, and the values at that path."""


@pytest.fixture
def probe(server: Server) -> Iterator[Probe]:
    with open_probe(server.create_database("reused"), has_fresh_statistics=True) as opened:
        opened.connection.execute(HELPERS)
        yield opened
    server.drop_database("reused")


def select(probe: Probe, query: str) -> Any:
    return probe.connection.execute(f"select {query}".encode()).fetchall()[0][0]


def find_wrong_answers(probe: Probe) -> dict[str, Any]:
    answers = {
        call: select(probe, f"jsonb_path_query_array({call}, '$.{path}')")
        for call, (path, _) in CALLS.items()
    }
    return {call: answer for call, answer in answers.items() if answer != CALLS[call][1]}


@pytest.mark.parametrize("statistics", ["analyze", pytest.param("", marks=pytest.mark.release, id="stale")])
def test_rows_read_do_not_grow_and_answers_need_no_index(probe: Probe, statistics: str) -> None:
    rows: list[dict[str, int]] = []
    for runs in ("1, 40", "41, 400"):
        probe.run(f"add_runs({runs}); {statistics}")
        assert find_wrong_answers(probe) == {}
        rows.append({call: probe.count(call).rows for call in CALLS})
    few, many = rows
    assert {call: (few[call], many[call]) for call in CALLS if many[call] > few[call] + 15} == {}
    probe.connection.execute(DROP_INDEXES)
    assert find_wrong_answers(probe) == {}


def test_restart_finds_exactly_the_effects_that_may_be_the_same(probe: Probe) -> None:
    probe.connection.execute("""
        select add_saga(format('w/%s', row_number() over ()) || suffix, 'committed', 'applied', result_id, digest)
        from unnest('{a,b}'::text[]) as digest, unnest('{"",~detected,@cron}'::text[]) as suffix,
            unnest('{null,"",id:1,id:2,effect:1,effect:2,row:1,previous:1}'::text[]) as result_id;
        update effect set facts = '{"detected": "id:1"}'
        where saga like '%~detected' and is_declared_id(fingerprint)""")
    pairs = "array(select distinct e.key || other.key from effect as e, {} order by 1)"
    condition = "effect as other where is_restart_of(e.saga, other.saga) and is_same_effect(e, other)"
    expected = select(probe, pairs.format(condition))
    assert len(expected) > 100
    assert select(probe, pairs.format("restarted_effects(e) as other")) == expected

    probe.run("purge_saga(s) from saga as s where id like '%~detected'")
    keys = "array(select key from effect as e where {} order by 1)"
    condition = (
        "purged_effect as other where is_restart_of(e.saga, other.saga) and is_same_purged_effect(e, other)"
    )
    expected = select(probe, keys.format(f"exists (select from {condition})"))
    assert len(expected) > 10
    assert select(probe, keys.format("find_purged_restart(e) is not null")) == expected


@pytest.mark.parametrize("page_size", [1, 7])
def test_pages_of_later_steps_miss_none(probe: Probe, page_size: int) -> None:
    """With pages of one step, there are too many pages to use the index."""
    probe.run(
        "add_runs(1, 20), add_saga('desk/run', 'open', 'applied', null),"
        " add_saga('desk/run@2', 'open', 'applied', null)"
    )
    call = (
        """list_workflow_effects('ns/desk/run', '{tool}', '%s', %s, '{"later_than": "desk/run~+5/step#1"}')"""
    )
    keys = [""]
    while page := select(probe, call % (keys[-1], page_size))["effects"]:
        keys += [effect["key"] for effect in page]
    suffixes = ["", "@2", "~new", *(f"~+{number}" for number in range(6, 21))]
    assert keys[1:] == sorted(f"desk/run{suffix}/step#1" for suffix in suffixes)


async def test_old_key_is_found_after_ten_thousand_runs(probe: Probe, server: Server) -> None:
    probe.connection.execute(
        "insert into saga (id) select format('ns/a~b/c/run%s~key=7E%1$s', n) from generate_series(1, 10002) as n"
    )
    names = {"a~b/c~key~1": 1, "a~b/c~key=7E1": 1, "a~b/c/run1~key=7E1": 1, "a~b/c": 10_002}
    async with Ledger(server.dsn("reused"), connections=1) as ledger:
        for name, run in names.items():
            view = await find_saga(ledger, name, None)
            assert (view and view.id) == f"ns/a~b/c/run{run}~key=7E{run}"
            assert await find_saga(ledger, name, "another") is None
        assert await find_saga(ledger, "a~b", None) is None
        with pytest.raises(Stopped):
            await find_saga(ledger, "desk", "ns")
