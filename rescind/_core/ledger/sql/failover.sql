-- Detects and repairs the writes that a restore from backup or a failover lost.
--
-- Each namespace has a row in `watermark`, which pauses its sagas in two ways. After a failover, its `timeline` is
-- outdated (see also `is_repair_ordered`), and `admit_writer` rejects writes until `finish_repair`. After a restore that
-- a sweep notices, `behind` is set, and `enter_in_sync` rejects attempts until `finish_repair`.
--
-- A repair calls the `restore_*` functions, which enter a saga with the epoch -1. Each must be repeatable, because
-- another worker can take over the repair. Their parameter `step` is a `RestoredStep`, and ledger/_restore_calls.py
-- describes it and the calls.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows.
--
-- tests/rescind/ledger/rules/failover.txt states the rules.

-- Detection -----------------------------------------------------------------------------------------------------------

-- For a restore, each sweep increments a counter of which Temporal keeps a copy. For a failover, the PostgreSQL
-- timeline is compared.

-- Every promotion of a standby starts a new timeline. Return null if the server does not expose it.
create or replace function current_timeline() returns text language plpgsql as $$
begin
    return left(pg_walfile_name(pg_current_wal_lsn()), 8);
exception when others then
    return null;
end $$;

-- Whether a watermark's `timeline` demands a repair on any server: an operator has 'forced' one, or a worker has seen
-- that the ledger was 'restored' to an earlier state.
create or replace function is_repair_ordered(timeline text) returns boolean language sql immutable as $$
    select coalesce(timeline in ('forced', 'restored'), false)
$$;

-- Whether the namespace is paused for a repair. It is not while either timeline is unknown, unless one was ordered.
create or replace function needs_repair(namespace_id text) returns boolean language plpgsql as $$
begin
    return exists (
        select from watermark
        where namespace = namespace_id and (is_repair_ordered(timeline) or timeline <> current_timeline()));
end $$;

-- Reject a write between a failover and its repair, with an error that workers retry. Return the epoch
-- to check. The repair passes the epoch -1, which is exempt from both checks.
create or replace function admit_writer(saga_id text, caller_epoch int) returns int language plpgsql as $$
begin
    if caller_epoch is distinct from -1 and needs_repair(split_part(saga_id, '/', 1)) then
        raise 'the database has failed over or was restored; sagas are paused until a worker has checked for lost writes'
            using errcode = '55000';
    end if;
    return nullif(caller_epoch, -1);
end $$;

-- Compare with Temporal's count (null if it has none). A sweep (`is_look`) increments the count unless it is behind.
create or replace function compare_sweep_count(namespace_id text, remembered bigint, is_look boolean) returns jsonb
language plpgsql as $$
declare
    stored watermark;
begin
    insert into watermark (namespace) values (namespace_id) on conflict do nothing;
    select * into stored from watermark where namespace = namespace_id for no key update;
    if remembered > greatest(stored.n, stored.behind) then
        stored.behind := remembered;
    elsif is_look and stored.behind is null and not needs_repair(namespace_id) then
        stored.n := stored.n + 1;
    end if;
    update watermark
    set n = stored.n, behind = stored.behind, looked_at = case when is_look then clock_timestamp() else looked_at end
    where namespace = namespace_id;
    return jsonb_build_object(
        'n', stored.n, 'behind', case when not needs_repair(namespace_id) then stored.behind end,
        'synced_at', greatest(stored.looked_at, stored.said_at), 'now', clock_timestamp());
end $$;

-- Like `enter`, but fails while the ledger is behind. For functions that admit an attempt or assume that none ran.
create or replace function enter_in_sync(saga_id text, caller_epoch int) returns saga language plpgsql as $$
begin
    if exists (select from watermark where namespace = split_part(saga_id, '/', 1) and behind is not null) then
        perform admit_writer(saga_id, caller_epoch);  -- a failover that lost a sweep needs no operator
        raise 'This ledger was restored from an older backup. Nothing was changed.' using errcode = 'RS004';
    end if;
    return enter(saga_id, caller_epoch);
end $$;

-- Record that the ledger may have lost an attempt of an effect with no final outcome. With a before-image, add
-- an unreported attempt. Without one, mark the effect in doubt, because a lookup that relies on the before-image could
-- report an applied effect as absent.
create or replace function mistrust(saga_id text, effect_key text, place int[], late float8, why text)
returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := find_effect(saga_id, effect_key);
    become effect := was;
begin
    if was.state <> 'intended' and (was.state <> 'absent' or was.fenced) then
        return jsonb_build_object('state', null);
    end if;
    become.key := effect_key;
    become.saga := saga_id;
    become.seq := place;
    become.attempt := was.attempt + 1;
    become.unproven := was.unproven || become.attempt;
    become := with_deadline(become, become.attempt, late);
    become.error := why;
    if was.before is not null then
        become.state := 'intended';
    else
        become.state := 'in_doubt';
        become.fenced := true;
        become.request := null;
    end if;
    perform store('mistrust', entered, entered, was, become);
    return jsonb_build_object('state', become.state);
end $$;

-- Repair --------------------------------------------------------------------------------------------------------------

-- Lost writes are restored from Temporal's histories and from the memory of the workers. A standby has a prefix of the
-- primary's writes, so every function only moves a row forward, and changes nothing if nothing was lost.

-- Remember evidence of a loss for the rest of the pause, and pass on whether there is any.
create or replace function note_loss(namespace_id text, is_lost boolean) returns jsonb language sql as $$
    update watermark set has_lost_writes = true
    where is_lost and namespace = namespace_id and has_lost_writes is not true and needs_repair(namespace_id);
    select jsonb_build_object('changed', is_lost)
$$;

-- Polled by every worker. If a repair is needed, a `worker` takes or renews the lease on it. Otherwise it records that
-- the ledger is complete up to now. `seen` is the `complete_at` of the caller's earlier poll, so a ledger with an older
-- one has lost writes.
create or replace function watch_timeline(namespace_id text, worker text, task_queue text, seen timestamptz)
returns jsonb language plpgsql as $$
declare
    is_paused boolean := needs_repair(namespace_id);
begin
    insert into watermark (namespace) values (namespace_id) on conflict do nothing;
    insert into saga_task_queue select namespace_id, task_queue where task_queue is not null on conflict do nothing;
    -- A snapshot or a dump sets the ledger back without a new timeline. A `seen` in the future shows a corrected clock
    -- instead, and would start one repair after another.
    if not is_paused then
        update watermark set timeline = 'restored'
        where namespace = namespace_id and complete_at < seen and seen <= now() and behind is null;
        is_paused := found;
    end if;
    if is_paused then
        perform note_loss(namespace_id, (select complete_at < seen from watermark where namespace = namespace_id));
        update watermark set repairer = worker, lease_until = in_seconds(10), paused_at = coalesce(paused_at, now())
        where namespace = namespace_id and worker is not null and timeline is distinct from current_timeline()
          and (repairer is null or repairer = worker or lease_until < now());
    else
        update watermark set timeline = coalesce(timeline, current_timeline()), complete_at = now()
        where namespace = namespace_id and worker is not null and not is_repair_ordered(timeline) and behind is null
          and coalesce(complete_at, '-infinity') < now() - interval '10 seconds';
    end if;
    return (
        select jsonb_build_object(
            'is_paused', is_paused, 'is_repairer', is_paused and coalesce(repairer = worker, false),
            'timeline', current_timeline(), 'complete_at', coalesce(complete_at, now()),
            'paused_seconds', coalesce(extract(epoch from now() - paused_at), 0),
            'has_lost_writes', has_lost_writes is true or behind is not null,
            'has_due_waiters', has_due_waiters(namespace_id),
            'has_incomplete', exists (  -- a join could scan all effects, even while none is incomplete
                select from incomplete_effect as i
                where starts_with((select saga from effect where key = i.key), namespace_id || '/')))
        from watermark where namespace = namespace_id);
end $$;

-- Pause the namespace as if a failover had lost the last `seconds` of writes, and give `who` the lease on the repair.
create or replace function force_repair(namespace_id text, seconds float8, who text) returns jsonb language sql as $$
    insert into watermark (namespace) values (namespace_id) on conflict do nothing;
    delete from scanned_run where namespace = namespace_id;
    update watermark
    set timeline = 'forced', complete_at = least(complete_at, in_seconds(-seconds)),
        repairer = who, lease_until = in_seconds(10), paused_at = coalesce(paused_at, now())
    where namespace = namespace_id
    returning '{"changed": true}'::jsonb
$$;

-- An attempt that no worker remembers may have been waiting for its lock. If another running saga holds that lock too,
-- the step is resolved without another call.
create or replace function stop_contested_retries(prefix text) returns void language plpgsql as $$
declare
    e effect;
begin
    for e in
        select distinct on (step.key) step.*
        from resource_lock as own
        join effect as step on step.saga = own.saga and own.path = any (step.resources)
        join overlapping_locks(own.path) as other on other.saga <> own.saga
        join saga as holder on holder.id = other.saga and holder.state in ('open', 'unwinding')
        where own.state = 'held' and starts_with(own.saga, prefix)
          and step.state = 'intended' and step.digest = '' and step.repeat <> 'never'
    loop
        perform enter(e.saga, -1);
        e := find_effect(e.saga, e.key);
        e.repeat := 'never';
        perform store_repair(e);
    end loop;
end $$;

-- Resume the sagas, unless the database has failed over again. The sweep count skips one, because a sweep that is still
-- running may hold the next.
create or replace function finish_repair(namespace_id text, checked_timeline text, who text) returns jsonb
language plpgsql as $$
begin
    if checked_timeline is distinct from current_timeline() or not needs_repair(namespace_id) then
        return '{"changed": false}';
    end if;
    perform stop_contested_retries(namespace_id || '/');
    update watermark
    set timeline = checked_timeline, n = greatest(n, behind) + 1, behind = null, said_by = who, said_at = now(),
        complete_at = now(), paused_at = null, repairer = null, has_lost_writes = false, is_declared_lossless = false
    where namespace = namespace_id;
    delete from known_attempt where starts_with(saga, namespace_id || '/');
    delete from scanned_run where namespace = namespace_id;
    return '{"changed": true}';
end $$;

-- Resume without a repair, or return the evidence against doing so.
create or replace function declare_lossless(namespace_id text, checked_timeline text, who text) returns jsonb
language plpgsql as $$
declare
    stored watermark;
    evidence text;
begin
    select * into stored from watermark where namespace = namespace_id for no key update;
    evidence := case
        when stored.behind is not null then 'Temporal has recorded more sweeps than the ledger'
        when stored.timeline = 'forced' then 'an operator has forced a repair'
        when stored.timeline = 'restored' then 'a worker has seen that the ledger was restored'
        when stored.has_lost_writes then 'a worker has found that the ledger lacks writes'
        when checked_timeline is distinct from current_timeline() then 'the database has just failed over again' end;
    if evidence is null and finish_repair(namespace_id, checked_timeline, who) ->> 'changed' = 'true' then
        update watermark set is_declared_lossless = true where namespace = namespace_id;
    end if;
    return jsonb_build_object('evidence', evidence);
end $$;

-- Record the Temporal attempts that a worker has restored, or knows made no call: see `count_unknown_attempts`.
create or replace function report_attempts(sagas text[], keys text[], scheduled_times timestamptz[], attempts int[])
returns jsonb language sql as $$
    insert into known_attempt select * from unnest(sagas, keys, scheduled_times, attempts) on conflict do nothing;
    select '{"changed": true}'::jsonb
$$;

create or replace function effect_states(keys text[]) returns jsonb language sql stable as $$
    select coalesce(jsonb_object_agg(key, state), '{}') from effect where key = any (keys)
$$;

-- By step, the journal's decision IDs and changes of state, oldest first. They show how much of a history was not lost.
create or replace function list_step_changes(saga_ids text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('changes', coalesce(jsonb_object_agg(key, changes), '{}')) from (
        select body ->> 'key' as key, jsonb_agg(jsonb_build_array(body -> 'word', body #> '{effect,state}') order by n) as changes
        from journal where saga = any (saga_ids) and body ? 'key' and (event = 'resolve' or body -> 'effect' ? 'state')
        group by 1) as steps
$$;

-- False once another worker has finished the repair, because the caller's histories are then out of date.
create or replace function is_being_repaired(saga_id text) returns boolean language sql as $$
    select exists (
        select from watermark
        where namespace = split_part(saga_id, '/', 1) and (behind is not null or needs_repair(namespace)))
$$;

-- The marker for a before-image that is lost. It is stored, and must equal `LOST_BEFORE_IMAGE` in worker/runtime/_attempt.py.
create or replace function lost_before_image() returns jsonb language sql immutable as $$
    select '{"$rescind": "before-image lost"}'::jsonb
$$;

-- How many attempts of a forward activity are neither in the journal nor known to a worker. Each may have made a call.
create or replace function count_unknown_attempts(was effect, effect_key text, step jsonb) returns int
language plpgsql stable as $$
declare
    scheduled_at timestamptz := step #>> '{origin,scheduled_at}';
    recorded int;
begin
    if scheduled_at is null then  -- a local activity, whose attempts Temporal does not count
        return (was.key is null and not exists (select from known_attempt where key = effect_key))::int;
    end if;
    -- `recorded` is the last of this activity's attempts that the journal has.
    select coalesce((body ->> 'activity_attempt')::int, was.attempt) into recorded
    from journal
    where saga = was.saga and event in ('begin', 'repair') and body ->> 'key' = effect_key
      and body ->> 'run' = step #>> '{origin,run_id}'
      and (was.unproven <> '{}' or coalesce((origin_of(was) ->> 'scheduled_at')::timestamptz = scheduled_at, true))
    order by n desc limit 1;
    return (
        select count(*) from generate_series(coalesce(recorded, 0) + 1, (step ->> 'activity_attempts')::int) as number
        where not exists (
            select from known_attempt where key = effect_key and scheduled = scheduled_at and attempt = number));
end $$;

-- Whether the last attempt may have stored a before-image that is lost: it has neither reported nor been restored.
create or replace function may_lack_before(e effect) returns boolean language sql stable as $$
    select e.before is null and e.attempt = any (e.unproven) and not exists (
        select from journal
        where saga = e.saga and body ->> 'key' = e.key and event in ('finish', 'repair')
          and body -> 'attempt' = to_jsonb(e.attempt))
$$;

-- Store a repaired effect, and return its row as stored. `lost_before_image` raises its saga's `min_version`.
create or replace function store_repair(become effect, detail jsonb default '{}') returns effect
language plpgsql as $$
declare
    entered saga := enter(become.saga, -1);
    this saga := entered;
begin
    this.min_version := greatest(this.min_version, case when become.before = lost_before_image() then 5 end);
    perform store('repair', entered, this, find_effect(become.saga, become.key), become, detail);
    return find_effect(become.saga, become.key);
end $$;

-- The column `version` stays 0 as long as a step lacks its tool's settings, so the origin keeps the recorded version.
create or replace function restored_origin(step jsonb) returns jsonb language sql stable as $$
    select nullif(step -> 'origin', 'null') || jsonb_strip_nulls(jsonb_build_object('version', step -> 'recorded_version'))
$$;

-- Have a worker compute the `effect_id` of a result that the repair has just restored.
create or replace function request_effect_id(was effect, become effect) returns void language sql as $$
    insert into incomplete_effect select become.key
    where become.result is distinct from was.result and become.fingerprint is null and become.request is not null
    on conflict do nothing
$$;

-- Record an attempt whose `begin` was lost. Until its tool's settings are added, the step is not called again.
create or replace function add_lost_attempt(
    saga_id text, effect_key text, place int[], step jsonb, request_body jsonb
) returns effect language plpgsql as $$
declare
    entered saga := enter(saga_id, -1);
    this saga := entered;
    was effect := find_effect(saga_id, effect_key);
    become effect := was;
begin
    if was.key is null then
        become := jsonb_populate_record(was, step - array['attempt', 'changed', 'error', 'restoration', 'fingerprint']);
        become.origin := restored_origin(step);
        become.key := effect_key;
        become.saga := saga_id;
        become.seq := place;
        become.request := request_body;
        become.first_turn := nextval('turn');
    end if;
    if was.unproven = '{}' then  -- `begin` discarded the image of the earlier attempts
        become.before := lost_before_image();
        become.facts := become.facts - 'has_failed';
    end if;
    become.state := 'intended';
    become.attempt := greatest(was.attempt + 1, (step ->> 'attempt')::int);
    become.unproven := was.unproven || become.attempt;
    become := with_deadline(become, become.attempt, (step ->> 'in_flight')::float8);
    this.owner := coalesce(this.owner, step #>> '{origin,run_id}');
    this.labels := coalesce(this.labels, nullif(step -> 'labels', 'null'));
    this.min_version := greatest(this.min_version, 5);  -- as in `store_repair`
    perform store('repair', entered, this, was, become, case when (step ->> 'activity_attempts')::int > 0  -- for a later repair
        then jsonb_build_object('run', step #> '{origin,run_id}', 'activity_attempt', step -> 'activity_attempts') else '{}' end);
    insert into incomplete_effect select effect_key where was.key is null;
    if this.pivots is not null then  -- as in `begin`, a reset may have continued the saga
        delete from stall where saga = saga_id and kind = 'unfinished';
        perform close_request(saga_id, effect_key, 'expired');
    end if;
    return find_effect(saga_id, effect_key);
end $$;

create or replace function accepts_attempt(e effect) returns boolean language sql immutable as $$
    select e.key is null or (e.state in ('intended', 'absent') and not e.fenced)
$$;

-- Restore an attempt from the memory of its worker, which reports the outcome once sagas resume.
create or replace function restore_attempt(
    saga_id text, effect_key text, place int[], step jsonb, request_body jsonb, before_image jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, -1);
    e effect := find_effect(saga_id, effect_key);
    attempt_n int := step ->> 'attempt';
    is_lost boolean := accepts_attempt(e) and e.attempt < attempt_n;
begin
    if is_lost then
        e := add_lost_attempt(saga_id, effect_key, place, step, request_body);
    end if;
    if e.state = 'intended' and attempt_n = any (e.unproven) then
        e.before := coalesce(before_image, case when e.attempt > attempt_n then e.before end);
        perform store_repair(e, jsonb_build_object('attempt', attempt_n));
    end if;
    return note_loss(split_part(saga_id, '/', 1), is_lost);
end $$;

-- Bring an effect up to the outcome of its forward or settle activity.
create or replace function restore_outcome(e effect, step jsonb, result_body jsonb) returns effect
language plpgsql as $$
begin
    -- A remote step needs no marker: it stores at most its lookup's baseline, and a missing baseline is noticed.
    if may_lack_before(e) and not starts_with(e.tool, 'remote.') then
        e.before := lost_before_image();
    end if;
    if step ->> 'state' in ('absent', 'in_doubt') then
        e.state := step ->> 'state';
        e.fenced := true;
        e.error := coalesce(step ->> 'error', e.error);
    elsif step ->> 'state' <> 'intended' then
        e := without_attempt(e, e.attempt);
        e.state := 'applied';
        e.result := result_body;
        e.fingerprint := coalesce(e.fingerprint, step ->> 'fingerprint');
        e.changed := step ->> 'changed';
        e := with_facts(e, case when step ->> 'has_failed' = 'true' then '{"has_failed": true}'::jsonb end);
        e := with_facts(e, case when is_failed(e) and step ->> 'was_pending' = 'true' then '{"is_pending": true}'::jsonb end);
        e.last_turn := nextval('turn');  -- its resources may be added later, in any order
        update gate set state = 'used' where key = e.key and state = 'granted';
    end if;
    return case when e is distinct from find_effect(e.saga, e.key) then store_repair(e) else e end;
end $$;

-- Bring an effect up to the outcome of its undo. An effect that already has a restoration was applied again after that
-- undo, and stays as it is.
create or replace function restore_undo(e effect, step jsonb) returns effect language plpgsql as $$
begin
    if e.restoration is not null or e.state = step ->> 'state' then
        return e;
    end if;
    -- A ledger that has a later attempt has not lost this one's failure. A history shows a local activity only once its
    -- workflow task has ended, so its last failure need not be that of the latest attempt.
    if (step ->> 'undo_attempt')::int < e.undo_try then
        return e;
    end if;
    e.fenced := true;
    if e.undo_try = 0 and (step ->> 'undo_outcome' is not null or step ->> 'state' = 'undone') then
        e.undo_try := 1;
        e.undo_unmade := 1;  -- the number of attempts is unknown, so a retry gets all of them
    end if;
    if step ->> 'state' = 'stuck' then
        e.state := 'stuck';
        e.error := step ->> 'error';
        return store_repair(e, jsonb_build_object('outcome', step -> 'undo_outcome'));
    end if;
    e.state := 'undoing';
    e := store_repair(e);
    e.state := 'undone';
    e.undo_landing := '-infinity';
    e.restoration := step -> 'restoration';
    e.facts := e.facts - undo_call_facts();
    if step ->> 'is_unrepeated' = 'true' then
        e := with_facts(e, '{"is_unrepeated": true}');
        insert into unrepeated_undo values (e.key) on conflict do nothing;
    end if;
    return store_repair(e);
end $$;

-- Restore what the histories show of a step. `step ->> 'state'` is the state that they show, and `e` is the ledger's
-- row, which moves towards it in the order of a step's life: its attempt, its outcome, and its undo.
--
-- One call can pass through all the parts below, so their order matters. Each `e := ...(...)` that restores something
-- stores the row and returns it, and the next part judges that new row. `was` stays the row at the start. `is_new` means
-- that the journal has not had the histories' state since the last operator's decision, so that this state is later than
-- a doubt or a failure on record.
create or replace function restore_step(
    saga_id text, effect_key text, place int[], step jsonb, request_body jsonb, result_body jsonb
) returns jsonb language plpgsql as $$
declare
    saga_state text := coalesce((select state from saga where id = saga_id for no key update), 'open');
    was effect := find_effect(saga_id, effect_key);
    e effect := was;
    is_new boolean := step ->> 'is_new' is not distinct from 'true';
    reason jsonb;
begin
    if not is_being_repaired(saga_id) then
        return '{"changed": false}';
    end if;
    -- 1. A failed call gets a row only in a saga with a pivot. There, a reset must not repeat a failed call that a later
    -- one has replaced.
    if e.key is null and step ->> 'state' = 'absent' and (select pivots from saga where id = saga_id) is not null then
        e := tombstone(saga_id, effect_key, place);
        e.tool := step ->> 'tool';  -- an operator may still have to decide about it
        e.origin := restored_origin(step);
        e.request := request_body;
        e.error := step ->> 'error';
        e := store_repair(e);
        insert into incomplete_effect values (effect_key);
    end if;
    -- 2. Add an attempt if the histories show a call for which the ledger has none. The row must accept an attempt, or
    -- be an absent step that is newly applied: a reset has called it again after it had failed past the pivot. The
    -- `case` decides by the histories' state:
    --
    --     absent     The call had no effect, so no attempt is needed.
    --     intended   The call is unfinished. One is needed if Temporal has started an attempt that nothing accounts for.
    --     any other  One is needed unless an open attempt on record can take that outcome.
    if (accepts_attempt(e) or (e.state = 'absent' and is_new and step ->> 'state' = 'applied')) and (case step ->> 'state'
        when 'absent' then false
        when 'intended' then saga_state = 'open' and count_unknown_attempts(e, effect_key, step) > 0
        else e.unproven = '{}' or e.state = 'absent' end)
    then
        e := add_lost_attempt(saga_id, effect_key, place, step, request_body);
    end if;
    if step ->> 'only_start' = 'true' then
        return note_loss(split_part(saga_id, '/', 1), e.attempt <> was.attempt);
    -- 3. Restore the outcome of an unfinished step, or of a step in doubt that a later lookup has settled.
    elsif e.state = 'intended' or (
        e.state = 'in_doubt' and not has_had_undo(e) and e.request is not null and case step ->> 'state'
            when 'applied' then is_new or (select goes_forward(s) from saga as s where id = saga_id)
            when 'absent' then is_new end)
    then
        e := restore_outcome(e, step, result_body);
    -- A later lookup has ended a pending step past a pivot. 'absent' counts only with `was_pending`, because it may
    -- otherwise be the outcome of an earlier call under this key.
    elsif (select is_pending(s, e) from saga as s where id = saga_id) and (case step ->> 'state'
        when 'absent' then step ->> 'was_pending' = 'true' when 'applied' then result_body <> 'null' end)
    then
        e := end_pending_step('repair', enter(saga_id, -1), e, step ->> 'state', result_body, '{}');
    end if;
    perform request_effect_id(was, e);
    -- 4. Restore the reason for the step's own undo, and then the undo. `<> 'null'` excludes a missing member too.
    if e.key is not null and step -> 'undo_reason' <> 'null' and e.facts -> 'undo_reason' is null then
        reason := find_own_reason(null, e, step -> 'undo_reason');
    end if;
    if reason is not null then
        e := store_repair(with_facts(e, jsonb_build_object('undo_reason', reason)));
    end if;
    if e.state in ('applied', 'undoing', 'stuck') and step ->> 'state' in ('undone', 'stuck') then
        e := restore_undo(e, step);
    end if;
    return note_loss(split_part(saga_id, '/', 1), (e.state, e.attempt) is distinct from (was.state, was.attempt));
end $$;

-- Add the `known` facts that outstanding steps lack.
--
-- Facts that the caller only assumes (`is_assumed`) need a loss that is known or declared, because a compensation that
-- is unfinished after a lossless switchover has only waited for the ledger. `was_seen` is not assumed if an undo
-- attempt on record has ended without it: the lookup may never see the effect, and the assumption would drop the
-- compensation.
create or replace function restore_facts(saga_id text, keys text[], known jsonb, is_assumed boolean) returns jsonb
language plpgsql as $$
declare
    was effect;
    become effect;
    entered saga;
    this saga;
    is_lost boolean := false;
begin
    for was in
        select e.* from effect as e, watermark as w
        where key = any (keys) and state not in ('absent', 'undone', 'resolved') and is_being_repaired(saga_id)
          and w.namespace = split_part(saga_id, '/', 1)
          and (not is_assumed or behind is not null or has_lost_writes or is_repair_ordered(timeline))
        order by key
    loop
        entered := enter(was.saga, -1);
        this := entered;
        was := known_effect(was.saga, was.key);
        become := was;
        -- Take `known`, without a `was_seen` that must not be assumed, and let the recorded facts override it.
        become.facts := known - case when is_assumed and was.state = 'undoing' and not isfinite(was.undo_landing)
            then 'was_seen' else '' end || coalesce(was.facts, '{}');
        continue when become.facts = coalesce(was.facts, '{}');
        if known ? 'unknown_undo' then
            become := with_unknown_undo(become, clock_timestamp(), '{}');
        elsif known ? 'undo_requested' and this.state in ('sealed', 'committed') then
            this.part := array_remove(this.part, was.key) || was.key;
        end if;
        perform store('repair', entered, this, was, become);
        is_lost := not is_assumed;
    end loop;
    return note_loss(split_part(saga_id, '/', 1), is_lost);
end $$;

-- The step as an operator finds it: stuck if it has an effect, and otherwise in doubt.
create or replace function escalated_effect(saga_id text, effect_key text, place int[]) returns effect
language plpgsql as $$
declare
    e effect := find_effect(saga_id, effect_key);
begin
    if e.key is null then
        e := tombstone(saga_id, effect_key, place);
    end if;
    e.state := case when e.state in ('intended', 'absent', 'in_doubt') then 'in_doubt' else 'stuck' end;
    e.fenced := true;
    return e;
end $$;

-- Make a step unresolved, so that an operator's decision about it can be restored. A decision that was accepted proves
-- that its step was unresolved, even if no activity shows how that came about.
create or replace function restore_escalation(saga_id text, effect_key text, place int[], is_hold boolean) returns jsonb
language plpgsql as $$
declare
    this saga := enter(saga_id, -1);
    e effect := find_effect(saga_id, effect_key);
begin
    if is_being_repaired(saga_id) and (e.key is null or case
        when e.state = 'intended' then not (is_hold and goes_forward(this))
        else e.state in ('applied', 'undoing') and not (goes_forward(this) or is_in_commit(this, e)) end)
    then
        perform store_repair(escalated_effect(saga_id, effect_key, place), '{"outcome": "failed"}');
    end if;
    return note_loss(split_part(saga_id, '/', 1), true);
end $$;

-- Leave a step whose history cannot be replayed to an operator, unless it is in one of the `expected` states. As after
-- `reopen`, nothing undoes it until the next decision. `word` marks the end of that history for a later repair.
create or replace function hand_over(
    saga_id text, effect_key text, place int[], expected text[], why text, word text
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, -1);
    was effect := find_effect(saga_id, effect_key);
    become effect := escalated_effect(saga_id, effect_key, place);
begin
    if not is_being_repaired(saga_id) or was.state = any (expected) then
        return '{"state": null}';
    end if;
    become.error := why;
    become.restoration := case when become.state = 'in_doubt' then was.restoration end;  -- see `cleared_state`
    become.facts := become.facts - 'is_disputed' - 'is_unrepeated' - 'is_declared_absent';
    perform store_reopened(entered, was, with_facts(become, '{"was_with_operator": true}'),
        jsonb_build_object('who', 'the repair', 'word', word, 'is_handed_over', true));
    perform note_loss(split_part(saga_id, '/', 1), true);
    return jsonb_build_object('state', become.state);
end $$;

-- Restore the end of an approval request that no operator's vote has caused.
create or replace function restore_request_end(saga_id text, effect_key text, new_state text) returns jsonb
language plpgsql as $$
declare
    is_lost boolean := exists (select from gate where key = effect_key and saga = saga_id and state = 'waiting');
begin
    perform close_request((enter(saga_id, -1)).id, effect_key, new_state) where is_lost;
    return note_loss(split_part(saga_id, '/', 1), is_lost);
end $$;

-- Restore a seal, a commit or the start of an unwind (`wanted`), or a claim with a higher epoch and its `author`.
create or replace function restore_saga(
    saga_id text, wanted text, claim_epoch int, claimant text, keys text[], author jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga;
    this saga;
begin
    perform enter(saga_id, -1) where claim_epoch > 0;  -- no history may show the quick steps that preceded the claim
    select * into entered from saga where id = saga_id for no key update;
    if entered.state = 'open' and wanted = 'committed' then
        perform restore_saga(saga_id, 'sealed', 0, null, null, '{}');
        entered := enter(saga_id, -1);
    end if;
    this := entered;
    if wanted = 'unwinding' and claim_epoch = 0 and goes_forward(this) then
        null;  -- the ledger rejected that rollback
    elsif this.state in ('open', 'sealed') or (this.state = 'committed' and claim_epoch > this.epoch) then
        this.state := wanted;
    end if;
    if claim_epoch > this.epoch then
        this.epoch := claim_epoch;
        this.owner := claimant;
        if entered.state = 'committed' then
            author := author || jsonb_build_object('locked', grant_locks(saga_id, 'undo', locks_to_retake(saga_id)));
        end if;
        this.part := array(select key from effect as e
            where e.saga = saga_id and key = any (this.part || keys) and may_be_applied(e) and not has_residue(e)
              and not is_no_op(e) order by seq, key);
    end if;
    if this is distinct from entered then
        perform store('repair', entered, this, null, null, author);
    end if;
    return note_loss(split_part(saga_id, '/', 1), this is distinct from entered);
end $$;

-- The rebuilt effects that a worker with this task queue and these tools can pass to `complete_effect`.
create or replace function list_incomplete(namespace_id text, task_queue text, tools text[]) returns jsonb
language sql stable as $$
    select jsonb_build_object('effects', coalesce(jsonb_agg(found), '[]'))
    from (
        select e.saga, e.key, e.tool, e.request, e.result, e.result is not null as has_result,
            coalesce(nullif(e.version, 0), (e.origin ->> 'version')::int) as version, origin_of(e) -> 'system' as system,
            e.digest <> '' and e.resources is not null as has_locks
        from incomplete_effect join effect as e using (key)
        where starts_with(e.saga, namespace_id || '/') and origin_of(e) ->> 'task_queue' = task_queue
          and e.tool = any (tools)
        order by e.first_turn limit 100) as found
$$;

-- Add the `settings` of its tool, and the ID of its result, to a rebuilt effect. The version 0 marks an effect that
-- lacks the settings.
create or replace function complete_effect(saga_id text, effect_key text, settings jsonb) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, -1);
    e effect := known_effect(saga_id, effect_key);
begin
    -- The repair may have restored the result since the worker listed the step.
    delete from incomplete_effect
    where key = effect_key and (e.result is null or settings ->> 'has_result' is distinct from 'false');
    if not found then
        return '{"changed": false}';
    end if;
    -- An undone step gets no ID, because its undo would then seem to follow every other use of that ID.
    if e.fingerprint is null and settings ->> 'fingerprint' is not null and may_be_applied(e) then
        e.fingerprint := settings ->> 'fingerprint';
        e := store_repair(e);
    end if;
    if e.version = 0 then
        e.version := coalesce(e.origin ->> 'version', settings ->> 'version');  -- today's, if none is recorded
        e.repeat := settings ->> 'repeat';
        e.origin := (e.origin - 'version') || (settings -> 'origin');
        -- Only the history has the names that the types of the step's arguments marked.
        e.origin := jsonb_set(e.origin - 'sensitive', '{undo,sensitive}', (
            select coalesce(jsonb_agg(distinct marked), '[]') from jsonb_array_elements(
                coalesce(e.origin #> '{undo,sensitive}', '[]') || coalesce(e.origin -> 'sensitive', '[]')) as marked));
        if e.attempt = any (e.unproven) then
            e := with_deadline(e, e.attempt, seconds_until(e.landing) + (settings ->> 'late')::float8);
        end if;
        perform store_repair(e);
        perform stop_contested_retries(saga_id) where not needs_repair(split_part(saga_id, '/', 1));
    end if;
    return '{"changed": true}';
end $$;

-- The applied steps that no compensation can undo, because the history of a local activity lacks its input.
create or replace function list_lost_requests(saga_ids text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('keys', array(
        select key from effect as e
        where saga = any (saga_ids) and request is null and state in ('applied', 'undoing', 'stuck') and changed
        order by key))
$$;

-- Which histories to read ---------------------------------------------------------------------------------------------

-- A new task queue needs a marker in Temporal first. Until a timeline is recorded it needs none, because a failover
-- that loses this row loses the timeline too.
create or replace function record_task_queue(namespace_id text, task_queue text, has_marker boolean) returns jsonb
language sql as $$
    insert into saga_task_queue select namespace_id, task_queue
    where has_marker or (select timeline from watermark where namespace = namespace_id for share) is null
    on conflict do nothing;
    select jsonb_build_object(
        'recorded', exists (select from saga_task_queue where namespace = namespace_id and name = task_queue))
$$;

-- Identifies a pause, so that no other repair relies on its progress. Null if sagas are not paused.
create or replace function current_repair(namespace_id text) returns text language sql as $$
    select concat(current_timeline(), '/', complete_at) from watermark
    where namespace = namespace_id and needs_repair(namespace_id)
$$;

-- Which histories a repair must read (`ScanPlan`). `task_queues` is null, which means all, if the repair was ordered or
-- some may not be recorded. That is assumed for a week after the upgrade that began to record them, and after the last
-- call of a worker that did not.
create or replace function plan_scan(namespace_id text) returns jsonb language sql as $$
    select jsonb_build_object(
        'repair', current.repair, 'complete_at', coalesce(complete_at, now()),
        'task_queues', case when not is_repair_ordered(timeline) and complete_at - interval '7 days' > greatest(
                '-infinity', earlier_release_at,
                (select min(at) from installed where version >= 6 and exists (select from installed where version < 6)))
            then to_jsonb(array(select name from saga_task_queue where namespace = namespace_id)) end,
        'recorded_queues', array(select name from saga_task_queue where namespace = namespace_id),
        'scanned', array(select run_id from scanned_run where namespace = namespace_id and repair = current.repair))
    from watermark, current_repair(namespace_id) as current (repair) where namespace = namespace_id
$$;

create or replace function record_scanned_runs(namespace_id text, repair_id text, run_ids text[]) returns jsonb
language plpgsql as $$
declare
    is_current boolean := coalesce(repair_id = current_repair(namespace_id), false);
begin
    insert into scanned_run select namespace_id, repair_id, unnest(run_ids) where is_current on conflict do nothing;
    return jsonb_build_object('is_current', is_current);
end $$;
