"""Count what ledger calls read as a resource's history and a saga grow: `python -m benchmarks.ledger_growth`.

The counts do not depend on the machine's load. Earlier sagas are SQL copies of one that the ledger's functions wrote.
With stale statistics, the planner last saw the ledger when it had three sagas.
"""

import argparse
import json
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

import psycopg

from rescind.ledger import install
from rescind.testing import own_database

_HELPERS_SQL = """
set search_path = public, rescind;
set synchronous_commit = off;
set plan_cache_mode = force_generic_plan;
do $$ begin execute (
    select string_agg(format('alter table %s set (autovacuum_enabled = off)', oid::regclass), ';') from pg_class
    where relnamespace = 'rescind'::regnamespace and relkind = 'r'); end $$;
create or replace function id(name text) returns text return 'ns/' || name || '/run';
create or replace function key(name text, n int) returns text return name || '/run/step#' || n;
create or replace function start(name text, n int, kind jsonb) returns void language plpgsql as $$
declare
    resource text := kind ->> 'resource' || case when kind ? 'is_distinct' then n else 0 end;
    path text := left(md5('all'), 16) || '/' || left(md5(resource), 16) || '/';
    locks jsonb := case when kind ? 'is_locked' then jsonb_build_object(path, resource) end;
begin
    if kind ? 'is_declared' then
        perform acquire(id(name), 0, 'locks', jsonb_build_object('locks', locks, 'take', true));
    end if;
    if kind ? 'is_declared' or (kind ? 'is_mixed' and n % 2 = 0) then
        path := null;
        locks := null;
    end if;
    assert rescind.begin_step(id(name), 0, key(name, n), array[n], 'tool', 1, 'deduplicated', md5(name || n), '{}', 60,
        'run', null, jsonb_build_object('isolation', jsonb_strip_nulls(jsonb_build_object(
            'detects_conflicts',
            case when not kind ? 'has_id' and (path is not null or kind ? 'is_declared') then true end,
            'resources', case when path is not null then array[path] end, 'locks', locks)))) ->> 'answer' = 'go';
    if kind ? 'has_id' then
        perform remember(id(name), 0, key(name, n), 1, '{}', '{}');
        perform find_undone_effect(id(name), key(name, n), 'id:' || name || n, false);
    end if;
end $$;
create or replace function apply(name text, n int, kind jsonb) returns void language plpgsql as $$
begin
    perform start(name, n, kind);
    perform finish(id(name), key(name, n), array[n], 1, 'applied', '{}', true, false, 0, null,
        case when kind ? 'has_id' then jsonb_build_object('fingerprint', 'id:' || name || n) else '{}' end);
end $$;
create or replace function undo(name text, n int, whole boolean) returns void language plpgsql as $$
begin
    assert undo_begin(id(name), 0, key(name, n), array[n], 60, whole, '{}') @> '{"answer": "go", "conflict": null}';
    perform undo_finish(id(name), key(name, n), 1, 'undone', '{"grade": "exact"}', null);
end $$;
create or replace function commit_saga(name text) returns void language sql as $$
    select seal(id(name), 0, standing_keys_digest(id(name)));
    select promote(id(name), false);
$$;
create or replace function copy_saga(name text, first int, last int) returns void language sql
set session_replication_role = replica as $$
    insert into saga select copied.* from saga as s, generate_series(first, last) as g,
        jsonb_populate_record(s, jsonb_build_object('id', id(name || '-' || g))) as copied where s.id = id(name);
    with effects as (
        insert into effect select copied.* from effect as e, generate_series(first, last) as g,
            jsonb_populate_record(e, jsonb_build_object('saga', id(name || '-' || g), 'key', key(name || '-' || g, 1),
                'digest', md5(name || g), 'first_turn', nextval('turn'), 'last_turn', nextval('turn'))) as copied
        where e.saga = id(name) returning *)
    insert into resource_use select e.key, u.path, e.last_turn, e.saga, u.is_cleared
    from effects as e, resource_use as u where u.key = key(name, 1);
    insert into resource_lock select id(copy_saga.name || '-' || g), path, l.name, state
    from resource_lock as l, generate_series(first, last) as g where saga = id(copy_saga.name);
    insert into journal select id(name || '-' || g), n, at, event, body, hash
    from journal, generate_series(first, last) as g where saga = id(name);
$$;
"""

_READS_SQL = """
select sum(pg_stat_get_xact_blocks_fetched(oid))::int, sum(pg_stat_get_xact_tuples_returned(oid))::int
from pg_class where relnamespace = 'rescind'::regnamespace"""

HISTORIES = {
    "locked steps": ("is_locked",),
    "unlocked steps": (),
    "a declared lock": ("is_locked", "is_declared"),
    "steps that return IDs": ("has_id",),
    "undone steps that return IDs": ("has_id", "is_undone"),
}
"""The properties of the sagas that have used one resource."""

LONG_SAGAS = {
    "steps on one resource": (),
    "steps on one resource that return IDs": ("has_id",),
    "a lock per step": ("is_locked", "is_distinct"),
    "a lock for every other step": ("is_locked", "is_distinct", "is_mixed"),
    "a declared lock": ("is_locked", "is_declared"),
    "steps after a long rollback": ("is_undone",),
}
"""The properties of the steps of one saga."""


class Reads(NamedTuple):
    """What a call read from the ledger's tables and indexes."""

    buffers: int
    rows: int


@dataclass
class Probe:
    """Runs scenarios in one ledger, and counts the reads of their calls."""

    connection: psycopg.Connection[Any]
    has_fresh_statistics: bool

    def run(self, call: str) -> None:
        """Run one `select` in a transaction of its own."""
        self.connection.execute(f"select {call}".encode())

    def count(self, call: str) -> Reads:
        """Run one `select`, and return what it read."""
        with self.connection.transaction():
            [before] = self.connection.execute(_READS_SQL)
            self.run(call)
            [after] = self.connection.execute(_READS_SQL)
        return Reads(after[0] - before[0], after[1] - before[1])

    def measure_history(self, title: str, sizes: tuple[int, ...]) -> Iterator[dict[str, Reads]]:
        """Yield the reads by call after each number of sagas on one resource."""
        name, flags = f"history of {title}", HISTORIES[title]
        kind = _dump_kind(name, flags)
        self.run(f"apply('{name}', 1, {kind})")
        self.run(f"undo('{name}', 1, true)" if "is_undone" in flags else f"commit_saga('{name}')")
        for copied, size in zip((0, *sizes), sizes, strict=False):
            self.run(f"copy_saga('{name}', {copied + 1}, {size})")
            self._analyze()
            new = f"{name} {size}"
            reads = {
                "a step": self.count(f"apply('{new}', 1, {kind})"),
                "its undo": self.count(f"undo('{new}', 1, true)"),
            }
            if "has_id" not in flags:  # a step that conflicts with no later one has to read them all
                reads["the oldest step's conflict"] = self.count(f"conflict_of(key('{name}', 1), null)")
            yield reads

    def measure_long_saga(self, title: str, size: int) -> dict[str, Reads]:
        """Return the reads by call in a saga with an even number of steps."""
        name, flags = f"{size} of {title}", LONG_SAGAS[title]
        kind, middle = _dump_kind(name, flags), size // 2
        for step in range(1, size - 1):
            self.run(f"apply('{name}', {step}, {kind})")
            if "is_undone" in flags and step < middle - 1:
                self.run(f"undo('{name}', {step}, false)")
        self._analyze()
        calls = {
            "two steps": f"apply('{name}', {size - 1}, {kind}), apply('{name}', {size}, {kind})",
            "the steps of a child": f"part(id('{name}'), 0, '{{{middle}}}', '{{}}')",
            "one step's outline": f"outline(id('{name}'), jsonb_build_object('under', key('{name}', 1)))",
            "the start of the undo": f"open_unwind(id('{name}'), 0, 3, '{{}}', '{{\"unresolved\": []}}')",
            "a page": f"outline(id('{name}'), '{{\"limit\": 3, \"below\": [{size}]}}')",
        }
        reads = {what: self.count(call) for what, call in calls.items()}
        for step in range(size, middle + 2, -1):
            self.run(f"undo('{name}', {step}, true)")
        self._analyze()
        reads["two undos"] = self.count(
            f"undo('{name}', {middle + 2}, true), undo('{name}', {middle + 1}, true)"
        )
        return reads

    def _analyze(self) -> None:
        if self.has_fresh_statistics:
            self.connection.execute("analyze saga, effect, journal, resource_use, resource_lock")


def _dump_kind(resource: str, flags: tuple[str, ...]) -> str:
    return f"'{json.dumps({'resource': resource} | dict.fromkeys(flags, True))}'"


@contextmanager
def open_probe(dsn: str, *, has_fresh_statistics: bool) -> Generator[Probe]:
    """Install a ledger in an empty database, and analyze it with three sagas."""
    install(dsn)
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(_HELPERS_SQL)
        probe = Probe(connection, has_fresh_statistics)
        for name in "abc":
            probe.run(f"apply('{name}', 1, {_dump_kind(name, ('is_locked',))}), commit_saga('{name}')")
        connection.execute("analyze")
        yield probe


def _print_rows(title: str, small: dict[str, Reads], large: dict[str, Reads]) -> None:
    for call, (buffers, rows) in small.items():
        more_buffers, more_rows = large[call]
        ratio = more_buffers / buffers
        print(f"| {title} | {call} | {buffers}, {more_buffers} | {ratio:.2f} | {rows}, {more_rows} |")


def main() -> None:
    """Print the reads at a tenth of each size and at the full size."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sagas", type=int, default=10_000)
    parser.add_argument("--steps", type=int, default=2_000)
    parser.add_argument("--stale-statistics", action="store_true")
    options = parser.parse_args()
    is_fresh = not options.stale_statistics
    print("| Scenario | Call | Buffers | Ratio | Rows |\n|---|---|---:|---:|---:|")
    for title in HISTORIES:
        with own_database() as dsn, open_probe(dsn, has_fresh_statistics=is_fresh) as probe:
            sizes = (options.sagas // 10, options.sagas)
            _print_rows(f"history of {title}", *probe.measure_history(title, sizes))
    with own_database() as dsn, open_probe(dsn, has_fresh_statistics=is_fresh) as probe:
        for title in LONG_SAGAS:
            sizes = (options.steps // 20 * 2, options.steps // 2 * 2)
            _print_rows(f"saga with {title}", *(probe.measure_long_saga(title, size) for size in sizes))


if __name__ == "__main__":
    main()
