-- Read functions for workers and the CLI, whose role cannot read the tables.
--
-- The client decodes each result by its member names, and so does that of the previous release. Do not rename a
-- member.

-- The IDs of the newest sagas with this prefix. A workflow's own sagas come before those of workflow IDs that continue
-- after a slash. For a whole namespace, the start time index is used.
create or replace function newest_ids(prefix text, row_limit int) returns setof text language plpgsql stable as $$
declare
    workflow text := left(prefix, -1);
begin
    if prefix like '%/%/' then
        return query
            select id from newest_sagas(workflow, null, row_limit)
            union all
            (select id from saga where is_under(id, workflow) and workflow_of(id) <> workflow order by in_utc(started) desc)
            limit row_limit;
    else
        return query select id from saga where starts_with(id, prefix) order by started desc limit row_limit;
    end if;
end $$;

-- Summaries of the given sagas. The IDs are passed as an array, because the planner overestimates the rows of a
-- set-returning function and would count the effects of every saga.
create or replace function list_summaries(ids text[], row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(found order by found.started desc), '[]'))
    from (
        select id, state, epoch, owner, effects, standing, left_standing, needs_person > 0 as has_unresolved_step, started,
            (select saga_status(s) from saga as s where s.id = sagas.id) as status, undo_grades(id) as grades
        from sagas where id = any (ids) order by in_utc(started) desc limit row_limit
    ) as found
$$;

create or replace function list_sagas(prefix text, row_limit int, options jsonb) returns jsonb language sql stable as $$
    select list_summaries(array(select newest_ids(prefix, row_limit)), row_limit)
$$;

-- The sagas of one workflow ID in all namespaces, newest first.
create or replace function sagas_of(workflow_id text, row_limit int) returns jsonb language sql stable as $$
    select list_summaries(array(
        select newest_ids(space || '/' || workflow_id || '/', row_limit) from list_namespaces(null) as space), row_limit)
$$;

-- All unfinished sagas of a workflow ID, its newest without a key, and its newest that committed outstanding effects.
create or replace function list_workflow_sagas(workflow text, row_limit int) returns jsonb language sql stable as $$
    select list_summaries(array(
        select id from saga where state in ('open', 'sealed', 'unwinding') and is_under(id, workflow) and workflow_of(id) = workflow
        union all
        select id from newest_sagas(workflow, '', row_limit)
        union all
        select id from unnest(array['', null]) as saga_key, lateral (
            select id from (select * from named_sagas(workflow, saga_key, false) limit 1000) as recent
            where state = 'committed' and not is_nothing_outstanding(id) limit row_limit) as applied), null)
$$;

-- The effect's columns that the journal records. `stage` is derived from them.
create or replace function journaled_columns(e effect) returns jsonb language sql stable as $$
    select to_jsonb(e) - 'stage'
$$;

-- A request about a step that had failed is journaled like an approval, but must not be shown as one.
create or replace function mark_failed_request(j journal) returns jsonb language sql stable as $$
    select case when not j.body ? 'gate' then '{}'::jsonb
        when exists (
            select from journal
            where saga = j.saga and n < j.n and body ->> 'key' = j.body ->> 'gate' and body #> '{effect,facts}' ? 'has_failed')
        then '{"has_failed": true}' else '{}' end
$$;

-- The body of a journal entry, with what an effect's first entry leaves out.
create or replace function describe_entry(j journal) returns jsonb language sql stable as $$
    select case when j.body -> 'effect' ?| '{key,origin}' then jsonb_set(j.body, '{effect}', (j.body -> 'effect')
        || case when j.body -> 'effect' ? 'key' then jsonb_build_object('saga', j.saga) else '{}' end
        || case when j.body #> '{effect,origin}' ? 'packed' then jsonb_build_object(
            'origin', unpack_origin(j.body #> '{effect,origin}', j.saga, j.body ->> 'key')) else '{}' end)
        else j.body || mark_failed_request(j) end
$$;

-- The members of an `EffectView` that are not plain columns.
create or replace function describe_facts(e effect) returns jsonb language sql stable as $$
    select jsonb_build_object('origin', origin_of(e), 'hold', current_hold(e), 'is_disputed', is_disputed(e) is true,
        'is_unrepeated', is_unrepeated(e), 'can_hold_forward', can_hold_forward(e),
        'is_contradicted', e.state = 'applied' and (e.facts ? 'is_contradicted') is true,
        'has_possible_duplicate', has_possible_duplicate(e), 'undone_by', undone_by(e),
        -- The column also means that a completion by hand accounts for an attempt. To readers, it means a lookup.
        'found', e.found and (e.facts ? 'is_completed') is not true,
        'can_reopen', (e.state = 'resolved' and not is_kept(e)) or is_declared_absent(e))
$$;

create or replace function describe_effect(e effect) returns jsonb language sql stable as $$
    select journaled_columns(e) || describe_facts(e)
$$;

-- The first unapproved steps, or all for a null limit. A request has no position, so it names the step that it follows.
create or replace function describe_unapproved(s saga, row_limit int) returns jsonb language sql stable as $$
    select coalesce(jsonb_agg(unapproved order by asked), '[]')
    from (
        select g.key, g.shown, g.refused, g.asked, g.state = 'expired' or (s.state = 'open' and g.refused is null) as is_expired,
            (select j.body ->> 'key' from journal as j
             where j.saga = s.id and j.event = 'begin' and j.at <= g.asked order by j.n desc limit 1) as follows
        from find_unapproved(s) as g
        where not exists (select from effect where key = g.key and state <> 'absent')
        order by g.asked limit row_limit) as unapproved
$$;

-- What a worker tells its workflow about one step, besides the result.
create or replace function show(saga_id text, effect_key text) returns jsonb language sql stable as $$
    select jsonb_build_object('has_possible_duplicate', exists (
        select from effect as e where e.saga = saga_id and e.key = effect_key and has_possible_duplicate(e)))
$$;

create or replace function show(saga_id text) returns jsonb language sql stable as $$
    select jsonb_build_object(
        'saga', (select to_jsonb(s) - 'n' - 'head'
                     || jsonb_build_object('status', saga_status(s), 'unapproved', describe_unapproved(s, null),
                         'pivot', pivot_step(s), 'has_stopped', has_stopped(s))
                 from saga as s where s.id = saga_id),
        'effects', (select coalesce(jsonb_agg(describe_effect(e) order by e.seq, e.key), '[]') from effect as e where e.saga = saga_id),
        'journal', (select coalesce(jsonb_agg(jsonb_build_object('n', n, 'at', at, 'event', event, 'body', describe_entry(journal))
                        order by n), '[]') from journal where saga = saga_id))
$$;

-- Complete sagas with their journal text as it is hashed, including sagas that have journal entries but no row.
create or replace function on_record(prefix text, after text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(found order by found.id collate "C"), '[]'))
    from (
        select chosen.id,
            (select to_jsonb(s) || jsonb_build_object('head', encode(s.head, 'hex'))
             from saga as s where s.id = chosen.id) as saga,
            (select coalesce(jsonb_agg(journaled_columns(e) order by e.key), '[]') from effect as e where e.saga = chosen.id) as effects,
            (select coalesce(jsonb_agg(jsonb_build_object(
                'n', n, 'at', (extract(epoch from at) * 1000000)::bigint, 'event', event, 'body', body::text,
                'hash', encode(hash, 'hex')) order by n), '[]') from journal where saga = chosen.id) as lines
        from (
            (select id from saga where id >= prefix and id > after order by id limit row_limit)
            union
            (select distinct saga from journal where saga >= prefix and saga > after order by saga limit row_limit)
            order by 1 limit row_limit
        ) as chosen (id)
        where starts_with(chosen.id, prefix)
    ) as found
$$;

-- History -------------------------------------------------------------------------------------------------------------

-- Lists the sagas under an ID prefix as a history. A change's ID is the rest of the saga ID, up to the next slash.

-- The IDs of the sagas that have effects, highest first. Each branch reads a range of the primary key.
create or replace function change_ids(prefix text, ids text[], since text, before text, row_limit int)
returns setof text language plpgsql stable as $$
begin
    if ids is null then
        return query
            select s.id from saga as s
            where s.id > (prefix || coalesce(since, '')) collate "C"
              and s.id < (prefix || coalesce(before, chr(127))) collate "C"
              and split_part(substr(s.id, length(prefix) + 1), '/', 1) <> coalesce(since, '')
              and (select true from effect where saga = s.id limit 1)  -- EXISTS could be planned as a hash join
            order by s.id desc limit row_limit;
    else
        return query
            select distinct s.id
            from unnest(ids) as wanted
            join saga as s on s.id >= (prefix || wanted) collate "C" and s.id < (prefix || wanted || '0') collate "C"
            where split_part(substr(s.id, length(prefix) + 1), '/', 1) = wanted
              and (select true from effect where saga = s.id limit 1)
            order by s.id desc limit row_limit;
    end if;
end $$;

-- Like `show` for each change, but without the journal, before-images, results and large requests.
create or replace function list_changes(prefix text, ids text[], since text, before text, row_limit int)
returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(jsonb_build_object(
        'id', s.id, 'state', s.state, 'epoch', s.epoch, 'owner', s.owner, 'part', s.part, 'report', s.report,
        'started', s.started, 'min_version', s.min_version, 'status', saga_status(s), 'journal', '[]'::jsonb,
        'effects', (
            select jsonb_agg(jsonb_build_object(
                'key', key, 'seq', seq, 'tool', tool, 'version', version, 'repeat', repeat, 'digest', digest,
                'request', if_small(request), 'state', e.state, 'fenced', fenced, 'attempt', attempt,
                'unproven', unproven, 'before', null, 'result', null, 'changed', changed,
                'undo_try', undo_try, 'dirty', dirty, 'restoration', restoration, 'error', error
            ) || describe_facts(e) order by seq, key)
            from effect as e where e.saga = s.id)
    ) order by s.id desc), '[]'))
    from saga as s where s.id = any (array(select change_ids(prefix, ids, since, before, row_limit)))
$$;

-- Console -------------------------------------------------------------------------------------------------------------

-- Each read costs the same however many sagas the ledger holds, and returns a bounded result.

-- Summaries of the given sagas, in the given order. They contain nothing encrypted.
create or replace function summarize_sagas(ids text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(summary || jsonb_build_object(
        'has_pending_approval', exists (
            select from gate as g join saga as s on s.id = g.saga
            where g.saga = summary ->> 'id' and g.state = 'waiting' and g.until > clock_timestamp()
              and can_request_approval(s, g.key))
    ) order by array_position(ids, summary ->> 'id')), '[]'))
    from jsonb_array_elements(list_summaries(ids, cardinality(ids)) -> 'sagas') as summary
$$;

-- The oldest open cases of the `kind` 'approvals'. Each is in Base64, so that the client can decrypt it by itself.
create or replace function pack_cases(kind text, prefix text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('cases', coalesce(jsonb_agg(jsonb_build_array(
        body ->> 'saga', encode(convert_to(body::text, 'UTF8'), 'base64')) order by n), '[]'))
    from jsonb_array_elements(case kind when 'approvals' then gates(prefix, row_limit) -> 'gates' end)
        with ordinality as cases (body, n)
$$;

-- The sagas of all namespaces whose ID starts with `prefix`, in ID order, starting after `last_id`.
create or replace function list_prefixed_ids(prefix text, last_id text, row_limit int) returns text[]
language sql stable as $$
    select array(
        select id from list_namespaces(null) as space cross join lateral (
            select id from saga
            where id >= greatest((space || '/' || prefix) collate "C", last_id) order by id limit row_limit + 1) as next
        where starts_with(id, space || '/' || prefix) and id <> last_id
        order by id limit row_limit)
$$;

create or replace function search_sagas(prefix text, last_id text, row_limit int) returns jsonb language sql stable as $$
    select summarize_sagas(list_prefixed_ids(prefix, last_id, row_limit))
$$;

-- Whether a saga's ID, without its namespace, contains `fragment` in any case.
create or replace function id_contains(saga_id text, fragment text) returns boolean language sql immutable as $$
    select strpos(lower(substr(saga_id, strpos(saga_id, '/') + 1) collate "default"), lower(fragment)) > 0
$$;

-- The sagas among the newest `scan_limit` whose ID contains `fragment`. Only consoles up to 0.12 call this.
create or replace function search_recent_sagas(fragment text, scan_limit int, row_limit int) returns jsonb
language sql stable as $$
    select summarize_sagas(array(
        select id from (select id, started from saga order by started desc limit scan_limit) as recent
        where id_contains(id, fragment)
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
        -- One effect of each kind, so that the headline is the same as for all of them.
        union select min(key) from effect where saga = saga_id group by state, changed, restoration ->> 'grade'
    ), entries as (
        select n, at, event,
            (body || mark_failed_request(journal)) #- '{effect,request}' #- '{effect,before}' #- '{effect,result}' #- '{effect,origin}'
                #- '{saga,report}' #- '{proof}' #- case event when 'ask' then '{approval}'::text[] else '{}' end as body
        from journal where saga = saga_id and n <= coalesce(last_entry, 9223372036854775807)
        order by n desc limit row_limit
    )
    select jsonb_build_object('saga', (
        select jsonb_build_object(
            'view', to_jsonb(s) - 'n' - 'head' || jsonb_build_object(
                'status', saga_status(s), 'pivot', pivot_step(s), 'has_stopped', has_stopped(s),
                'unapproved', describe_unapproved(s, row_limit),
                'effects', (
                    select coalesce(jsonb_agg(describe_effect(e) || '{"before": null}' order by e.seq, e.key), '[]')
                    from effect as e where e.key = any (array(select key from chosen))),
                'journal', (select coalesce(jsonb_agg(entries order by n), '[]') from entries)),
            'summary', list_summaries(array[saga_id], 1) -> 'sagas' -> 0,
            'page_keys', array(select key from page order by seq, key),
            'entry_count', s.n,
            'residue_count', (select count(*) from residue),
            'unresolved', case when exists (
                select from effect as e
                where saga = saga_id and (state in ('stuck', 'in_doubt') or is_disputed(e) or is_unrepeated(e)
                    or is_missing_step(s, e) or waits_before_undo(s, e) or (select true from retried_undo where key = e.key))
            ) then describe_case(saga_id, row_limit) end,
            'stall', (select to_jsonb(stall) from stall where stall.saga = saga_id and is_current_stall(stall)),
            'locks', (
                select coalesce(jsonb_agg(to_jsonb(l) || jsonb_build_object(
                    'saga_state', s.state,
                    'blocked_by', find_request_holder(l.saga, l.resource, l.ticket)) order by l.path), '[]')
                from (select * from locks where saga = saga_id order by path limit row_limit) as l))
        from saga as s where s.id = saga_id))
$$;
