-- Restarts of a workflow ID. A predecessor is a saga of another execution with the same workflow ID.
--
-- A saga's first step waits while a predecessor can still be compensated, because that undo could remove the new saga's
-- work. names.sql describes saga IDs.
--
-- tests/rescind/ledger/rules/restarts.txt states the rules.

-- Stop restarts from waiting for a sealed saga whose workflow Temporal no longer knows.
create or replace function mark_orphaned(saga_id text) returns jsonb language sql as $$
    with marked as (
        insert into orphaned_saga select id from saga where id = saga_id and state = 'sealed'
        on conflict do nothing returning saga)
    select jsonb_build_object('marked', exists (select from marked))
$$;

-- Whether the saga `indexed` is a predecessor. The two ranges let an index on that column serve the search. They leave
-- out the keyed sagas of the saga's own execution, of which there can be very many.
create or replace function is_predecessor(indexed text, saga_id text) returns boolean language sql immutable as $$
    select ((indexed > (workflow_of(saga_id) || '/') collate "C"
             and indexed < (workflow_of(saga_id) || '/' || execution_of(saga_id) || '~') collate "C")
         or (indexed > (workflow_of(saga_id) || '/' || execution_of(saga_id) || '~~') collate "C"
             and indexed < (workflow_of(saga_id) || '0') collate "C"))
       and workflow_of(indexed) = workflow_of(saga_id) and execution_of(indexed) <> execution_of(saga_id)
$$;

-- The predecessors' effects that need an operator, except those of sagas with another key.
create or replace function unresolved_before(saga_id text) returns setof effect language sql stable as $$
    select * from effect
    where stage = 'unresolved' and is_predecessor(saga, saga_id)
      and coalesce(key_of(saga) = key_of(saga_id), true)
$$;

-- Whether no other saga's ID starts with this workflow ID. Most workflow IDs are used once, and this check costs far
-- less than the start of a search by `is_predecessor`.
create or replace function is_only_saga(saga_id text) returns boolean language plpgsql stable as $$
declare
    workflow text := workflow_of(saga_id);
begin
    perform from saga where is_under(id, workflow) and id <> saga_id order by id limit 1;
    return not found;
end $$;

create or replace function has_predecessor_in_doubt(saga_id text) returns boolean language plpgsql stable as $$
begin
    return exists (select from unresolved_before(saga_id) where state = 'in_doubt');
end $$;

-- Whether reconciliation retries a stuck effect on its schedule. A conflict that names a saga is retried too, but that
-- retry detects what a successor has done since.
create or replace function is_retried(e effect) returns boolean language sql stable as $$
    select e.state = 'stuck' and not awaits_decision(e) and coalesce(not e.permanent, e.undo_try > 0) and coalesce((
        select body ->> 'outcome' not in ('conflict', 'final') from journal
        where saga = e.saga and body ->> 'key' = e.key and body -> 'effect' ->> 'state' = 'stuck'
        order by n desc limit 1), true)
$$;

-- A predecessor that can still be compensated automatically, as a `blocked` result, or null.
create or replace function find_predecessor(saga_id text) returns jsonb language plpgsql stable as $$
declare
    blocker record;
begin
    if is_only_saga(saga_id) then
        return null;
    end if;
    select id, 'predecessor' as reason into blocker from saga as s
    where state in ('open', 'sealed', 'unwinding') and is_predecessor(id, saga_id)
      and case state
          when 'open' then not is_nothing_outstanding(id)  -- even a no-op step has admitted its later steps
          when 'sealed' then not exists (select from orphaned_saga where saga = s.id)
          else has_active_effects(s) end
    union all
    select id, 'predecessor' from saga as s where part <> '{}' and is_predecessor(id, saga_id) and has_active_effects(s)
    union all
    select saga, 'predecessor_stuck' from unresolved_before(saga_id) as e where is_retried(e)
    limit 1;
    if not found then
        return null;
    end if;
    return blocked(blocker.reason, blocker.id);
end $$;

-- Decide whether a saga may start its first effect, and return a `blocked` result if not. The ledger cannot tell a
-- restart from a delayed activity of a closed run. So the caller first gets 'restarted', checks with Temporal that its
-- own workflow is running, and then names the owner that it `replaces`.
-- The caller has locked the saga's row, and latches paths only afterwards: see the lock order in journal.sql.
create or replace function admit_execution(saga_id text, replaces text) returns jsonb language plpgsql as $$
declare
    workflow_id text := workflow_of(saga_id);
    owner_saga text;
begin
    if not is_nothing_outstanding(saga_id) then
        return null;  -- already admitted, and a successor waits for this saga
    end if;
    insert into workflow_owner values (workflow_id, saga_id) on conflict do nothing;
    if not found then
        select saga into owner_saga from workflow_owner where workflow = workflow_id for update;
        if owner_saga = replaces then
            update workflow_owner set saga = saga_id where workflow = workflow_id;
        elsif execution_of(owner_saga) <> execution_of(saga_id) then
            return blocked('restarted', owner_saga);
        end if;
    end if;
    return find_predecessor(saga_id);
end $$;

-- For `once`: the predecessors with the same key whose effects remain, newest first. Every refused or rolled-back run
-- leaves a closed saga, so those are found by their residue.
create or replace function earlier_outcomes(saga_id text) returns jsonb language plpgsql as $$
declare
    workflow text := workflow_of(saga_id);
    saga_key text := coalesce(key_of(saga_id), '');
    waived text[];
begin
    perform admit_writer(saga_id, null);
    if has_index('effect_residue') then
        waived := array(select saga from effect where stage is not distinct from 'residue' and name_hash(saga) = name_hash(saga_id));
    else
        waived := array(select saga from effect where stage = 'residue' and is_under(saga, workflow));
    end if;
    return jsonb_build_object('sagas', (
        select coalesce(jsonb_agg(earlier order by started desc), '[]')
        from (
            (select id as saga, started, state in ('sealed', 'committed') and part = '{}' as completed,
                state = 'committed' and part = '{}' and not exists (
                    select from effect as e where e.saga = s.id and e.state not in ('applied', 'absent')) as is_whole
             from named_sagas(workflow, saga_key, false) as s
             where is_predecessor(id, saga_id) and exists (
                select from effect as e
                where e.saga = s.id and (e.state in ('stuck', 'in_doubt') or has_residue(e)
                    or (e.state in ('applied', 'undoing') and (s.state = 'committed' or not is_no_op(e)))) offset 0)
             limit 10)
            union all
            select id, started, false, false from (select * from saga where id = any (waived) offset 0) as s
            where state = 'closed' and is_predecessor(id, saga_id) and has_name(id, workflow, saga_key)
            union all
            (select id, started, state = 'committed', false from named_tombstones(workflow, saga_key, true)
             where is_predecessor(id, saga_id) limit 10)
            order by started desc limit 10) as earlier));
end $$;
