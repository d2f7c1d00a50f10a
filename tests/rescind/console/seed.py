"""Writes open cases straight into a ledger, which is much faster than running their sagas."""

import psycopg

_SEED_SQL = """
set search_path = rescind;
set session_replication_role = replica;
create temporary table seeded as
select n, %(kind)s::text as kind, %(namespace)s || '/' || name as id, name || '/ship#1' as pivot,
    name || '/' || %(tool)s || '#1' as key, now() - interval '1 hour' + n * interval '1 s' as at,
    %(kind)s in ('failed', 'incomplete', 'unfinished') as is_forward,
    case when %(kind)s in ('failed', 'unfinished') then 'absent' else coalesce(
        '{"incomplete": "applied", "held": "stuck", "no_undo": "stuck", "disputed": "resolved",
          "unrepeated": "undone", "stalled": "intended"}'::jsonb ->> %(kind)s, %(kind)s) end as state
from generate_series(1, %(count)s) as n, concat(%(tool)s, '-', %(kind)s, '-', n, '/run') as name;
insert into saga (id, state, started, n, pivots, labels)
select id, case when is_forward or kind in ('approval', 'stalled') then 'open'
    when kind in ('disputed', 'unrepeated') then 'closed' else 'unwinding' end, at, 1,
    case when is_forward then array[pivot] end,
    jsonb_build_object('workflow_type', 'Checkout', 'reference', 'Order ' || n)
from seeded;
insert into effect (key, saga, seq, tool, state) select pivot, id, '{1}', 'activity.ship', 'applied' from seeded;
insert into effect (key, saga, seq, tool, version, state, request, error, undo_try, restoration, facts)
select key, id, '{2}', 'activity.' || %(tool)s, 1, state, jsonb_build_object('order', n),
    'ConnectionRefusedError: the provider is away', (state = 'stuck' and kind <> 'no_undo')::int,
    case kind when 'disputed' then '{"grade": "residue"}'::jsonb end,
    case when is_forward then '{"has_failed": true}'
         when kind in ('disputed', 'unrepeated') then jsonb_build_object('is_' || kind, true)
         when kind = 'held'
         then jsonb_build_object('hold', jsonb_build_object('who', 'anna', 'until', at + '2 hours')) end
from seeded where kind <> 'approval';
update effect set stage = stage_of(effect) where key in (select key from seeded);
insert into journal
select id, 1, at, case kind when 'no_undo' then 'give_up' else 'settle' end, jsonb_build_object(
    'key', key, 'effect', jsonb_build_object('state', case kind when 'disputed' then 'stuck' else state end)), ''
from seeded where kind <> 'approval';
insert into unrepeated_undo select key from seeded where kind = 'unrepeated';
insert into gate (key, saga, digest, run, shown, people, lasts, asked, until, state, tool)
select key, id, '', 'run', jsonb_build_object(
        'step', %(tool)s || '#1', 'workflow', id, 'tool', %(tool)s, 'request', jsonb_build_object('order', n)),
    1, 86400, at, at + '1 day', 'waiting', 'activity.' || %(tool)s
from seeded where kind in ('failed', 'incomplete', 'approval');
insert into stall
select id, at, kind, 'its workflow has stopped', E'close it:\\n  rescind keep ' || split_part(id, '/', 2)
from seeded where kind in ('unfinished', 'stalled');
"""


def seed_cases(admin_dsn: str, namespace: str, tool: str, kind: str, count: int = 1) -> None:
    """Add the sagas `TOOL-KIND-1` to `TOOL-KIND-COUNT`, oldest first. Their hash chains are invalid."""
    with psycopg.connect(admin_dsn, cursor_factory=psycopg.ClientCursor) as admin:
        admin.execute(_SEED_SQL, {"namespace": namespace, "tool": tool, "kind": kind, "count": count})
