-- Reads for the console. Each costs the same however many sagas the ledger holds, and returns a bounded result.

-- Only a saga that closes is written to this index, by an update that already changes the other indexes.
create index if not exists saga_closed on saga (started) where state = 'closed';

-- Summaries of the given sagas, in the given order. They contain nothing encrypted.
create or replace function summarize_sagas(ids text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(summary || jsonb_build_object(
        'has_pending_approval', exists (
            select from gate as g join saga as s on s.id = g.saga
            where g.saga = summary ->> 'id' and g.state = 'waiting' and g.until > clock_timestamp()
              and may_be_asked(s, g.key))
    ) order by array_position(ids, summary ->> 'id')), '[]'))
    from jsonb_array_elements(listed(ids, cardinality(ids)) -> 'sagas') as summary
$$;

-- The oldest open cases of one kind. Each is in Base64, so that the client can decrypt it separately from the others.
create or replace function pack_cases(kind text, prefix text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('cases', coalesce(jsonb_agg(jsonb_build_array(
        coalesce(body ->> 'saga', body ->> 'id'), encode(convert_to(body::text, 'UTF8'), 'base64')) order by n), '[]'))
    from jsonb_array_elements(case kind
        when 'approvals' then gates(prefix, row_limit) -> 'gates'
        when 'unresolved' then desk(prefix, row_limit) -> 'sagas'
        when 'stalls' then list_stalls(prefix, row_limit) -> 'stalls' end) with ordinality as cases (body, n)
$$;

-- The newest sagas, starting after the one with the given start time and ID. `scope` is all, unfinished or closed.
create or replace function page_sagas(scope text, last_started timestamptz, last_id text, row_limit int)
returns jsonb language plpgsql stable as $$
declare
    ids text[];
begin
    execute format(
        'with matching as %s (%s) '
        'select array(select id from matching where started <= $1 and (started < $1 or id < $2) '
        'order by started desc, id desc limit $3)',
        -- The unfinished sagas are few, and a scan by start time could pass all the others to find them.
        case scope when 'unfinished' then 'materialized' else 'not materialized' end,
        'select id, started from saga ' || case scope
            -- A committed saga has unresolved steps if the undo of some of its steps failed.
            when 'unfinished' then $q$where state in ('open', 'unwinding') union select id, started from saga
                where id = any (array(select saga from effect where state in ('stuck', 'in_doubt')))$q$
            when 'closed' then $q$where state = 'closed'$q$ else '' end)
    into ids using coalesce(last_started, 'infinity'), last_id, row_limit;
    return summarize_sagas(ids);
end $$;

-- The sagas of all namespaces whose ID starts with `prefix`, in ID order, starting after `last_id`.
create or replace function search_sagas(prefix text, last_id text, row_limit int) returns jsonb language sql stable as $$
    with recursive spaces (space) as (
        select (select split_part(id, '/', 1) from saga order by id limit 1)
        union all
        select (select split_part(id, '/', 1) from saga where id > (spaces.space || '0') collate "C" order by id limit 1)
        from spaces where space is not null)
    select summarize_sagas(array(
        select id from spaces cross join lateral (
            select id from saga
            where id >= greatest((space || '/' || prefix) collate "C", last_id) order by id limit row_limit + 1) as next
        where starts_with(id, space || '/' || prefix) and id <> last_id
        order by id limit row_limit))
$$;

-- The sagas among the newest `scan_limit` whose ID contains `fragment`, in any case. No index could serve this for all.
create or replace function search_recent_sagas(fragment text, scan_limit int, row_limit int) returns jsonb
language sql stable as $$
    select summarize_sagas(array(
        select id from (select id, started from saga order by started desc limit scan_limit) as recent
        where strpos(lower(substr(id, strpos(id, '/') + 1) collate "default"), lower(fragment)) > 0
        order by started desc limit row_limit))
$$;

-- One page of a saga's steps and of its journal, with its unresolved steps, stall and locks. The journal has no payloads.
create or replace function browse_saga(saga_id text, step_offset int, last_entry bigint, row_limit int) returns jsonb
language sql stable as $$
    with page as (
        select key, seq from effect where saga = saga_id order by seq, key offset step_offset limit row_limit
    ), residue as (
        select key, seq from effect where saga = saga_id and restoration ->> 'grade' = 'residue'
    ), chosen as (
        select key from page
        union (select key from residue order by seq, key limit row_limit)
        -- One effect of each kind, so that the outcome is derived as it would be from all of them.
        union select min(key) from effect where saga = saga_id group by state, changed, restoration ->> 'grade'
    ), entries as (
        select n, at, event,
            body #- '{effect,request}' #- '{effect,before}' #- '{effect,result}' #- '{effect,origin}'
                #- '{saga,report}' #- '{proof}' #- case event when 'ask' then '{approval}'::text[] else '{}' end as body
        from journal where saga = saga_id and n <= coalesce(last_entry, 9223372036854775807)
        order by n desc limit row_limit
    )
    select jsonb_build_object('saga', (
        select jsonb_build_object(
            'view', to_jsonb(s) - 'n' - 'head' || jsonb_build_object(
                'effects', (
                    select coalesce(jsonb_agg(to_jsonb(e) || '{"before": null}' order by e.seq, e.key), '[]')
                    from effect as e where e.key = any (array(select key from chosen))),
                'journal', (select coalesce(jsonb_agg(entries order by n), '[]') from entries)),
            'summary', listed(array[saga_id], 1) -> 'sagas' -> 0,
            'page_keys', array(select key from page order by seq, key),
            'entry_count', s.n,
            'residue_count', (select count(*) from residue),
            'unresolved', case when exists (select from effect where saga = saga_id and state in ('stuck', 'in_doubt'))
                then open_saga(saga_id, row_limit) end,
            'stall', (select to_jsonb(stall) from stall where stall.saga = saga_id and is_unfinished(s)),
            'locks', (
                select coalesce(jsonb_agg(to_jsonb(l) || jsonb_build_object(
                    'saga_state', s.state,
                    'blocked_by', case when l.state = 'waiting'
                        then find_holder(l.saga, array[l.path], l.ticket = 0) -> 'saga' end) order by l.path), '[]')
                from (select * from locks where saga = saga_id order by path limit row_limit) as l))
        from saga as s where s.id = saga_id))
$$;

select grant_to_workers('pack_cases', 'page_sagas', 'search_sagas', 'search_recent_sagas', 'browse_saga');
