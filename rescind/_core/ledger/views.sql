-- Read access: views for operators, and functions for workers, whose role cannot read the tables.

-- The lateral join counts effects per saga, so that a query for a few sagas does not scan the others.
create or replace view sagas as
select s.id, s.state, s.epoch, s.owner, s.started, s.report, counted.*
from saga as s cross join lateral (
    select count(*) as effects,
        count(*) filter (where e.state in ('intended', 'applied', 'undoing', 'stuck', 'in_doubt')) as standing,
        count(*) filter (where e.state in ('stuck', 'in_doubt')) as needs_person,
        count(*) filter (where e.state = 'resolved' and e.restoration ->> 'grade' = 'residue') as left_standing
    from effect as e where e.saga = s.id) as counted;

create or replace view effects as
select saga, seq, key, tool, version, state, fenced, attempt, unproven, landing, changed, dirty, undo_try,
    request, before, result, restoration, error,
    found as recovered_by_lookup  -- a lookup found the effect, and the attempt that applied it has not reported
from effect;

create or replace view standing as
select e.saga, s.state as saga_state, e.seq, e.key, e.tool, e.state, e.result, e.error
from effect as e join saga as s on s.id = e.saga
where e.state in ('intended', 'applied', 'undoing', 'stuck', 'in_doubt');

create or replace view history as
select saga, n, at, event, body, encode(hash, 'hex') as hash,
    coalesce((body -> 'effect' -> 'found')::boolean, false) as recovered_by_lookup
from journal;

-- The supported worker versions. No function that they call may be dropped or change its signature.
create or replace function serves() returns jsonb language sql stable as $$
    select jsonb_build_object('first', 3, 'last', max(v.version)) from rescind.installed as v
$$;

-- Version 3 workers call this at startup and require exactly this result.
create or replace function version() returns jsonb language sql immutable as $$
    select '{"version": 3}'::jsonb
$$;

-- The IDs of the newest sagas with this prefix. A workflow's few sagas are found by ID range and sorted before those of
-- workflow IDs that continue after a slash. For a whole namespace, the start time index is used.
create or replace function newest_ids(prefix text, row_limit int) returns setof text language plpgsql stable as $$
begin
    if prefix like '%/%/' then
        return query
            with of_one as materialized (select id, started from saga where id > prefix and id < left(prefix, -1) || '0')
            select id from of_one
            order by strpos(substr(id, length(prefix) + 1), '/') > 0, started desc limit row_limit;
    else
        return query select id from saga where starts_with(id, prefix) order by started desc limit row_limit;
    end if;
end $$;

-- Summaries of the given sagas. The IDs are passed as an array, because the planner overestimates the rows of a
-- set-returning function and would count the effects of every saga.
create or replace function listed(ids text[], row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(found order by found.started desc), '[]'))
    from (
        select id, state, epoch, owner, effects, standing, left_standing, needs_person > 0 as has_unresolved_step, started
        from sagas where id = any (ids) order by started desc limit row_limit
    ) as found
$$;

create or replace function list_sagas(prefix text, row_limit int, options jsonb) returns jsonb language sql stable as $$
    select listed(array(select newest_ids(prefix, row_limit)), row_limit)
$$;

-- For version 3 and 4 workers. They list a workflow's sagas for `once`, so a purged saga whose effects remain is included.
create or replace function list_sagas(prefix text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', (list_sagas(prefix, row_limit, '{}') -> 'sagas') || coalesce(jsonb_agg(found), '[]'))
    from (
        select id, state, 0 as epoch, null as owner, 1 as effects, 1 as standing, started from purged_saga
        where prefix like '%/%/' and id > prefix and id < left(prefix, -1) || '0' and workflow_of(id) = left(prefix, -1)
          and state = 'committed' and has_effects
        order by started desc limit 1) as found
$$;

-- The sagas of one workflow ID in all namespaces, newest first. The index is read once per namespace.
create or replace function sagas_of(workflow_id text, row_limit int) returns jsonb language sql stable as $$
    with recursive spaces (space) as (
        select (select split_part(id, '/', 1) from saga order by id limit 1)
        union all
        select (select split_part(id, '/', 1) from saga where id > (spaces.space || '0') collate "C" order by id limit 1)
        from spaces where space is not null)
    select listed(array(
        select newest_ids(space || '/' || workflow_id || '/', row_limit) from spaces where space is not null), row_limit)
$$;

-- The tools of unresolved effects and of unfinished sagas' outstanding effects. Each branch uses its own index.
create or replace function open_tools(namespace_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('tools', coalesce(jsonb_agg(found order by tool, version), '[]'))
    from (
        select e.tool, e.version
        from effect as e
        where e.saga > namespace_id || '/' and e.saga < (namespace_id || '0')
          and e.state in ('stuck', 'in_doubt') and e.tool <> ''
        union
        select e.tool, e.version
        from saga as s join effect as e on e.saga = s.id
        where s.id > namespace_id || '/' and s.id < (namespace_id || '0')
          and s.state in ('open', 'sealed', 'unwinding')
          and e.state in ('intended', 'applied', 'undoing') and e.tool <> ''
    ) as found
$$;

create or replace function show(saga_id text) returns jsonb language sql stable as $$
    select jsonb_build_object(
        'saga', (select to_jsonb(s) - 'n' - 'head' from saga as s where s.id = saga_id),
        'effects', (select coalesce(jsonb_agg(e order by e.seq, e.key), '[]') from effect as e where e.saga = saga_id),
        'journal', (select coalesce(jsonb_agg(jsonb_build_object('n', n, 'at', at, 'event', event, 'body', body)
                        order by n), '[]') from journal where saga = saga_id))
$$;

-- Complete sagas with their journal text as it is hashed, including sagas that have journal entries but no row.
create or replace function on_record(prefix text, after text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(found order by found.id collate "C"), '[]'))
    from (
        select chosen.id,
            (select to_jsonb(s) || jsonb_build_object('head', encode(s.head, 'hex'))
             from saga as s where s.id = chosen.id) as saga,
            (select coalesce(jsonb_agg(e order by e.key), '[]') from effect as e where e.saga = chosen.id) as effects,
            (select coalesce(jsonb_agg(jsonb_build_object(
                'n', n, 'at', (extract(epoch from at) * 1000000)::bigint, 'event', event, 'body', body::text,
                'hash', encode(hash, 'hex')) order by n), '[]') from journal where saga = chosen.id) as lines
        from (
            (select id from saga where starts_with(id, prefix) and id > after order by id limit row_limit)
            union
            (select distinct saga from journal where starts_with(saga, prefix) and saga > after
             order by saga limit row_limit)
            order by 1 limit row_limit
        ) as chosen (id)
    ) as found
$$;
