-- Functions for the sweeper and for undo after completion.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows. ledger/_recovery.py describes the
-- calls and their results.
--
-- A range from `x || '/'` to `x || '0'` has the IDs that start with `x/`, because '0' is the character after '/'.
--
-- tests/rescind/ledger/rules/recovery.txt states the rules.

-- Commit a sealed saga. With `is_in_block` it keeps its locks, until another call without it.
create or replace function promote(saga_id text, is_in_block boolean) returns jsonb language plpgsql as $$
declare
    entered saga;
    this saga;
begin
    perform admit_writer(saga_id, null);  -- a failover may have lost the seal
    select * into entered from saga where id = saga_id for no key update;
    this := entered;
    if this.state = 'sealed' then
        if is_in_block then
            update resource_lock set until = 'infinity' where saga = saga_id and state is not distinct from 'held';
        end if;
        this.state := 'committed';
        perform store('promote', entered, this, null, null);
    elsif not is_in_block and keeps_locks(this) then
        update resource_lock set until = null where saga = saga_id and until = 'infinity';
        perform store('unlock', entered, this, null, null);
    end if;
    return jsonb_build_object('state', this.state);
end $$;

-- Like `enter` in any epoch, but raise an error instead of creating the saga.
create or replace function known_saga(saga_id text) returns saga language plpgsql as $$
begin
    if not exists (select from saga where id = saga_id) then
        raise 'The ledger has no saga %. Nothing was changed.', saga_id using errcode = 'RS003';
    end if;
    return enter(saga_id, null);
end $$;

-- Take a saga over for an undo. The new epoch locks out its workflow and every earlier claimant. The answer is
-- `claimed`, a rejection, or `blocked` if a committed saga cannot take its locks again yet. `extent` is one of these:
--
--     unfinished  Reject a committed saga, so that a delayed sweep cannot undo one.
--     whole       Accept a committed saga too.
--     part        Require a committed saga, which stays committed, and undo only the effects with these `keys`.
--
-- Keys left by an earlier partial undo stay recorded, and the sweeper undoes them later. `agreed`, if given, is the
-- digest of the approval that the claim consumes. The parameter `who` is the new owner. `options` has the journal
-- fields of the undo's requester, so it has a member `who` only if the undo is not automatic.
create or replace function claim(
    saga_id text, caller_epoch int, who text, extent text, why text, keys text[], agreed text, options jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := known_saga(saga_id);
    this saga := entered;
    needed_locks jsonb;
    blocker jsonb;
begin
    if this.epoch = caller_epoch + 1 and this.owner = who then
        return jsonb_build_object('answer', 'claimed', 'epoch', this.epoch);  -- resent after a lost response
    end if;
    perform enter(saga_id, caller_epoch);  -- checks the epoch, which a resent claim would fail
    if this.state = 'closed' then
        return rejection('saga_closed', 'saga', this.state);
    -- Past a pivot, only an operator may claim the saga. Sweepers of every release know this refusal, and accept it.
    elsif (extent = 'unfinished' and this.state = 'committed') or (not options ? 'who' and goes_forward(this)) then
        return rejection('saga_committed', 'saga', this.state);
    elsif extent = 'part' and this.state <> 'committed' then
        return rejection('not_committed', 'saga', this.state);
    elsif this.state = 'committed' then
        needed_locks := locks_to_retake(saga_id);
        blocker := queue_undo(saga_id, needed_locks);
    end if;
    if blocker is not null then
        return blocker;
    elsif agreed is not null and consume_approval(undo_approval_key(saga_id), agreed, who) is null then
        return rejection('not_approved', 'saga', this.state);
    elsif extent = 'part' then
        this.part := array(select key from effect as e
            where e.saga = saga_id and key = any (this.part || keys) and not is_no_op(e)
              and state not in ('absent', 'undone', 'resolved') order by seq, key);
    else
        this.state := 'unwinding';
    end if;
    -- An undo that is only resumed keeps its reason.
    if entered.state <> 'unwinding' and (options ? 'who' or extent <> 'part') then
        this := with_undo_reason(this, jsonb_strip_nulls(jsonb_build_object(
            'kind', case when options ? 'who' then 'requested' else 'abandoned' end,
            'message', why, 'who', options -> 'who', 'is_partial', nullif(extent = 'part', false))));
    end if;
    this.epoch := this.epoch + 1;
    this.owner := who;
    perform store('claim', entered, this, null, null,
        options || jsonb_build_object('why', why, 'locked', grant_locks(saga_id, 'undo', needed_locks)));
    return jsonb_build_object('answer', 'claimed', 'epoch', this.epoch);
end $$;

-- Return the value, or null if it is larger than 64 kB.
create or replace function if_small(value jsonb) returns jsonb language sql immutable as $$
    select case when pg_column_size(value) <= 65536 then value end
$$;

-- Seconds since the saga was last sealed, or null if it never was.
create or replace function since_seal(saga_id text) returns float8 language sql stable as $$
    select extract(epoch from clock_timestamp() - at)::float8
    from journal where saga = saga_id and (event = 'seal' or body #>> '{saga,state}' = 'sealed') order by n desc limit 1
$$;

-- A saga's effects. `options` can restrict them to some `keys`, to the step with the key `under` and its child saga, or
-- to the newest outstanding ones `below` a position, up to a `limit`.
create or replace function select_effects(saga_id text, options jsonb) returns setof effect language plpgsql stable as $$
declare
    under text collate "C" := options ->> 'under';
begin
    if options ? 'keys' then
        return query
            select e.* from unnest(json_texts(options -> 'keys')) as wanted
            cross join lateral (select * from effect where key = wanted offset 0) as e where e.saga = saga_id;
    elsif under is not null then
        return query
            select * from (
                select * from effect where key = under
                union all
                select * from effect where key > under || '/' and key < under || '0' offset 0) as e
            where e.saga = saga_id;
    elsif options ? 'limit' then
        return query select * from newest_effects(
            saga_id, '{active,unresolved}', '{}', json_texts(options -> 'below')::int[], (options ->> 'limit')::int);
    else
        return query select * from effect where saga = saga_id;
    end if;
end $$;

-- A saga and the effects from `select_effects`, with the data for an undo after completion. The undo of a page has
-- begun, so it needs no `since_seal`.
create or replace function outline(saga_id text, options jsonb) returns jsonb language sql stable as $$
    select admit_writer(saga_id, null);  -- the caller acts on the result
    select jsonb_build_object(
        'state', s.state, 'epoch', s.epoch, 'owner', s.owner, 'part', s.part,
        'since_seal', case when s.state <> 'open' and not options ? 'limit' then since_seal(s.id) end,
        'min_version', coalesce(s.min_version, 0), 'untracked_calls', coalesce(s.report -> 'beside', '[]'),
        'undo_within', s.labels -> 'undo_within',
        'undo_kind', s.undo_reason -> 'kind', 'pivot', pivot_step(s), 'pivots', coalesce(s.pivots, '{}'),
        'effects', (
            select coalesce(jsonb_agg(jsonb_build_object(
                'key', key, 'seq', seq, 'tool', tool, 'version', version, 'state', state, 'changed', changed,
                'no_op', is_no_op(e), 'request', if_small(request), 'before', if_small(before),
                'result', if_small(result), 'restoration', restoration, 'error', error, 'origin', origin_of(e),
                'resources', coalesce(resources, '{}'), 'undo_order', undo_order(e),
                'is_disputed', is_disputed(e) is true, 'hold', current_hold(e),
                'is_contradicted', (facts ? 'is_contradicted') is true
            ) order by seq, key), '[]')
            from select_effects(saga_id, options) as e))
    from saga as s where s.id = saga_id
$$;

-- The IDs after `after` of the sagas to sweep in one namespace. Each branch of the union uses its own index.
create or replace function unfinished_ids(namespace_id text, after text, row_limit int, worker_version int)
returns setof text language sql stable as $$
    (select id from saga
     where id > greatest(after, namespace_id || '/') collate "C" and id < (namespace_id || '0') collate "C"
       and state in ('open', 'sealed', 'unwinding') and coalesce(min_version, 0) <= worker_version
     order by id limit row_limit)
    union
    (select id from saga
     where id > greatest(after, namespace_id || '/') collate "C" and id < (namespace_id || '0') collate "C"
       and part <> '{}' and coalesce(min_version, 0) <= worker_version
     order by id limit row_limit)
    union
    (select distinct e.saga from effect as e
     where e.saga > greatest(after, namespace_id || '/') collate "C" and e.saga < (namespace_id || '0') collate "C"
       and e.stage = 'unresolved'
       and (select coalesce(s.min_version, 0) from saga as s where s.id = e.saga) <= worker_version
     order by e.saga limit row_limit)
    union
    (select distinct l.saga from resource_lock as l
     where l.saga > greatest(after, namespace_id || '/') collate "C" and l.saga < (namespace_id || '0') collate "C"
       and l.until = 'infinity' and (select s.min_version from saga as s where s.id = l.saga) <= worker_version
     order by l.saga limit row_limit)
    order by 1 limit row_limit
$$;

-- When the saga or one of its effects last changed state, or it asked for an approval. Retries and repeated claims are
-- not progress.
create or replace function last_progress(saga_id text) returns timestamptz language sql stable as $$
    select at from journal
    where saga = saga_id and (event = 'ask' or body -> 'effect' ? 'state' or body -> 'saga' ?| array['state', 'part'])
    order by n desc limit 1
$$;

-- The seconds for which the saga has held a lock that another saga is waiting for, or 0.
create or replace function contended_lock_age(saga_id text) returns float8 language sql stable as $$
    select coalesce(extract(epoch from clock_timestamp() - min(l.since)), 0)::float8
    from resource_lock as l, overlapping_requests(l.path) as r
    where l.saga = saga_id and l.state is distinct from 'released' and r.saga <> saga_id
$$;

-- The sagas that were stuck on a conflict with this one and can be retried now.
create or replace function cleared_conflicts(saga_id text) returns jsonb language plpgsql stable as $$
begin
    return (
        select jsonb_build_object('sagas', coalesce(jsonb_agg(distinct e.saga), '[]'))
        from effect as e
        where e.stage = 'unresolved' and e.conflict_saga is not null and case
            when e.conflict_saga = saga_id or e.resources && array(select unnest(resources) from effect where saga = saga_id)
            then is_conflict_cleared(e) end);
end $$;

-- The newest position that a rollback of the saga, or a partial undo, has yet to finish. Null if none is under way.
-- A workflow that has stored its report has finished, even if a late attempt has applied a step since.
create or replace function rollback_position(s saga) returns int[] language plpgsql stable as $$
begin
    if s.state = 'unwinding' and (s.epoch > 0 or s.report is null) then
        return (select max(seq) from newest_effects(s.id, '{active}', '{}', null, 1));
    elsif s.state in ('sealed', 'committed') and s.part <> '{}' then
        return (select max(seq) from effect as e where key = any (s.part) and stage_of(e) = 'active');
    end if;
    return null;
end $$;

-- Whether the step has just stopped at a conflict with a saga that may still be undone, which would clear the conflict.
create or replace function may_conflict_clear(e effect, stuck_at timestamptz) returns boolean language sql volatile as $$
    select stuck_at > clock_timestamp() - interval '5 minutes'
        and exists (select from saga where id = e.conflict_saga and state in ('open', 'unwinding'))
$$;

-- The seconds for which a rollback has gone on since it left a step to an operator, or null. A step that was unresolved
-- before the rollback counts only once its turn has passed, because the rollback may still undo it.
create or replace function escalation_age(s saga) returns float8 language plpgsql stable as $$
declare
    current_position int[] := rollback_position(s);
    rollback_began_at timestamptz;
begin
    if current_position is null then
        return null;
    end if;
    select at into rollback_began_at from journal
    where saga = s.id and (event = 'claim' or body -> 'saga' ? 'state') order by n desc limit 1;
    return (
        select extract(epoch from clock_timestamp() - min(greatest(escalated.at, rollback_began_at)))::float8
        from effect as e join (
            select body ->> 'key' as key, max(at) as at from journal
            where saga = s.id and body #>> '{effect,state}' in ('stuck', 'in_doubt') group by 1) as escalated using (key)
        where e.saga = s.id and e.stage = 'unresolved' and not is_conflict_cleared(e)
          and not may_conflict_clear(e, escalated.at)
          and (escalated.at > rollback_began_at or e.seq > current_position));
end $$;

-- The state and effect counts that the sweeper needs for these sagas. `Unfinished` describes each member.
create or replace function looked_at(ids text[], options jsonb) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(found order by found.saga collate "C"), '[]'))
    from (
        select s.id as saga, s.state, s.epoch, s.owner, s.part, coalesce(s.min_version, 0) as min_version,
            extract(epoch from clock_timestamp()
                - greatest(s.started, (select at from journal where saga = s.id and n = s.n)))::float8 as quiet,
            extract(epoch from clock_timestamp() - greatest(s.started, last_progress(s.id)))::float8 as since_progress,
            count(e.key) filter (where e.state in ('intended', 'applied', 'undoing', 'stuck', 'in_doubt')) as standing,
            count(e.key) filter (where (s.state <> 'committed' or e.key = any (s.part))
                and (e.state in ('intended', 'undoing') or (e.state = 'applied' and not is_no_op(e)))) as undoable,
            count(e.key) filter (where case when e.state in ('applied', 'undoing') and s.state <> 'open'
                then (select true from retried_undo where key = e.key) end) as retried,
            count(e.key) filter (where e.state in ('stuck', 'in_doubt')
                or (s.pivots is not null and holds_up_saga(s, e) and goes_forward(s))) as needs_person,
            coalesce(bool_or(waits_before_undo(s, e)), false) as waits_before_undo,
            case when bool_or(e.stage = 'unresolved') then escalation_age(s) end as escalation_age,
            pivot_step(s) as pivot, s.state = 'open' and s.report is not null as was_left,
            seconds_until(coalesce(max(greatest(e.landing, e.undo_landing)), '-infinity')) as in_flight,
            coalesce(bool_or(e.origin #> '{undo,quick}' = 'true'), false) as has_quick_step,
            array_remove(array_agg(distinct e.origin ->> 'task_queue'), null) as task_queues,
            coalesce(bool_or(is_conflict_cleared(e)), false) as has_cleared_conflict,
            extract(epoch from clock_timestamp() - max((e.facts #>> '{lookup_outage,first}')::timestamptz)
                filter (where e.facts #>> '{lookup_outage,state}' = e.state))::float8 as lookup_outage_age,
            contended_lock_age(s.id) as contended_lock_age, keeps_locks(s) as keeps_locks,
            exists (select from stall where stall.saga = s.id) as is_stalled
        from saga as s left join effect as e on e.saga = s.id
        where s.id = any (ids)
        group by s.id
    ) as found
$$;

-- The next page of sagas for a sweep, without those that need a later `min_version` than today's workers know.
create or replace function sweep(namespace_id text, after text, row_limit int, options jsonb) returns jsonb
language sql stable as $$
    select looked_at(array(select unfinished_ids(namespace_id, after, row_limit, 5)), options)
$$;

-- Record why a saga makes no progress. `since` starts again only if the saga has progressed meanwhile. The stall of a
-- saga that has stopped past its pivot is not replaced, because `has_stopped` depends on it.
create or replace function record_stall(saga_id text, new_kind text, new_problem text, new_action text)
returns jsonb language sql as $$
    insert into stall (saga, kind, problem, action) values (saga_id, new_kind, new_problem, new_action)
    on conflict (saga) do update set kind = new_kind, problem = new_problem, action = new_action,
        since = case when stall.since < last_progress(saga_id) then excluded.since else stall.since end
    where stall.kind <> 'unfinished' or not has_stopped((select s from saga as s where s.id = saga_id));
    select jsonb_build_object('rows', 1)
$$;

-- Add what only Temporal knows to an unfinished saga's stall. A reset may just have removed it, so this inserts nothing.
create or replace function describe_stop(saga_id text, new_problem text, new_action text) returns jsonb language sql as $$
    update stall set problem = new_problem, action = new_action where saga = saga_id and kind = 'unfinished';
    select jsonb_build_object('rows', 1)
$$;

create or replace function is_unfinished(s saga) returns boolean language sql immutable as $$
    select s.state in ('open', 'sealed', 'unwinding') or s.part <> '{}'
$$;

-- A stall ends with the saga's next progress, although its row stays until the next sweep. Every reader applies this.
-- A saga that has stopped past its pivot stays unfinished, whatever an operator decides about its steps.
create or replace function is_current_stall(found stall) returns boolean language sql stable as $$
    select case found.kind when 'unfinished' then has_stopped(s)
        else is_unfinished(s) and found.since >= coalesce(last_progress(s.id), '-infinity') end
    from saga as s where s.id = found.saga
$$;

-- Delete the stalls of these sagas and of all finished ones, and the notes that the sweeper will not read again.
create or replace function clear_stalls(ids text[]) returns jsonb language sql as $$
    delete from sweep_note as note where (select s.n <> note.n and not is_unfinished(s) from saga as s where s.id = note.saga);
    with cleared as (
        delete from stall
        where stall.saga = any (ids) or not (select is_unfinished(s) from saga as s where s.id = stall.saga)
        returning 1)
    select jsonb_build_object('rows', count(*)) from cleared
$$;

create or replace function list_stalls(prefix text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('stalls', coalesce(jsonb_agg(found order by since), '[]'))
    from (
        select * from stall where starts_with(saga, prefix) and is_current_stall(stall) order by since limit row_limit
    ) as found
$$;

-- The IDs of other namespaces that have unfinished sagas and were not swept in the last `seconds`. The index is read
-- once per namespace.
create or replace function unattended(namespace_id text, seconds float8) returns jsonb language sql stable as $$
    with recursive spaces (space) as (
        select (select split_part(id, '/', 1) from saga where state in ('open', 'sealed', 'unwinding') order by id limit 1)
        union all
        select (select split_part(id, '/', 1) from saga
                where id > (spaces.space || '0') collate "C" and state in ('open', 'sealed', 'unwinding') order by id limit 1)
        from spaces where space is not null)
    select jsonb_build_object('spaces', coalesce(jsonb_agg(space order by space), '[]'))
    from spaces
    where space <> namespace_id and not exists (
        select from watermark as w
        where w.namespace = space and w.looked_at > clock_timestamp() - make_interval(secs => seconds))
$$;
