-- The helpers through which a saga is changed, and the journal's hash chain. In all scripts, `entered` and `this` are
-- the saga's row before and after a change, and `was` and `become` the effect's. A writing function keeps these rules:
--
-- - It locks the saga's row with `enter` before it reads what it will change. That lock also protects the saga's
--   effects, approval requests and journal. Both calls are usually declarations, which run in the order written.
--   A few lock the row themselves, such as `promote` and `mark_encrypted`. They create no saga and check no epoch.
-- - It takes its locks in one order: the saga's row, the workflow ID's `workflow_owner` row (restarts.sql), and then
--   the latches of resource paths (`latch_paths` in locks.sql).
-- - It writes the saga's and the effect's rows through `store`. `Ledger.verify` compares them with the journal, and
--   reports a change that has no entry.
-- - Before a second `store`, it takes the saga's row that the first returned, or reads the row again. The old copy has
--   an outdated journal length and hash.
--
-- `caller_epoch` is 0 for the saga's own workflow, and higher for an undo that has claimed the saga. Null skips the
-- check, as for the report of an outcome. A repair passes -1, which also passes the pause after a failover.
--
-- A function returns a `rejection` for what its caller must expect, and then commits. A raised error rolls the call
-- back, and _connection.py maps its SQLSTATE: RS001 is `TakenOver`, RS002 `EffectFenced`, RS003 `IllegalTransition` and
-- RS004 `LedgerBehind`.
--
-- Helpers that every step calls are PL/pgSQL, which keeps its plans. Before PostgreSQL 18, an SQL function that cannot
-- be inlined is planned again in each transaction. Each transaction also prepares every expression that it reaches,
-- with all its branches, so a rare case gets an `if` of its own. An assignment is cheaper than a `perform`.

-- Lock the saga's row, creating it if necessary, and reject a caller of another epoch. _connection.py splits the
-- error's detail at '|'.
create or replace function enter(saga_id text, caller_epoch int) returns saga language plpgsql as $$
declare
    this saga;
begin
    caller_epoch := admit_writer(saga_id, caller_epoch);
    select * into this from saga where id = saga_id for no key update;
    if not found then
        insert into saga (id) values (saga_id) on conflict do nothing;
        select * into this from saga where id = saga_id for no key update;
    end if;
    if this.epoch <> caller_epoch then  -- never true for a null epoch
        raise 'The saga was taken over. Nothing was changed.'
            using errcode = 'RS001', detail = concat_ws('|', this.epoch, coalesce(this.owner, ''), this.id);
    end if;
    return this;
end $$;

-- An effect with default values. A null key means that it has no row yet.
create or replace function blank_effect() returns effect language sql immutable as $$
    select jsonb_populate_record(null::effect, jsonb_build_object(
        'tool', '', 'version', 0, 'digest', '', 'fenced', false, 'attempt', 0, 'unproven', '{}'::int[],
        'landing', '-infinity', 'changed', true, 'found', false, 'undo_try', 0, 'undo_landing', '-infinity',
        'dirty', false))
$$;

-- Return the effect for a key, or a blank one. A key belongs to one saga permanently.
create or replace function find_effect(saga_id text, effect_key text) returns effect language plpgsql as $$
declare
    was effect;
begin
    select * into was from effect where key = effect_key;
    if not found then
        return blank_effect();
    end if;
    if was.saga <> saga_id then
        raise 'Key % belongs to saga %, not to %. Nothing was changed.', effect_key, was.saga, saga_id
            using errcode = 'RS003';
    end if;
    return was;
end $$;

-- Like `find_effect`, but raise an error if the effect has no row.
create or replace function known_effect(saga_id text, effect_key text) returns effect language plpgsql as $$
declare
    was effect := find_effect(saga_id, effect_key);
begin
    if was.key is null then
        raise 'The ledger has no effect with key %. Nothing was changed.', effect_key using errcode = 'RS003';
    end if;
    return was;
end $$;

-- The answer that refuses a call. `why` is a `Refusal` (_results.py), and `state` is that of the 'saga' or the
-- 'effect', as `kind` says.
create or replace function rejection(why text, kind text, state text) returns jsonb language sql immutable as $$
    select jsonb_build_object('answer', 'refused', 'why', why, 'of', kind, 'state', state)
$$;

-- The members of `become` that differ from those of `was`.
create or replace function changes(was jsonb, become jsonb) returns jsonb language plpgsql immutable as $$
begin
    return (
        select coalesce(jsonb_object_agg(key, value), '{}')
        from jsonb_each(become)
        where was -> key is distinct from value);
end $$;

-- Generate `all_changes`, `state_changes`, `outcome_changes` and `first_changes`. Each takes two rows, and returns the
-- changed columns for the journal. Like `changes` they do not tell null from JSON null, but they cost far less. A
-- function that has a list of columns below is a shortcut for a common change: it converts only those columns, and
-- returns null if any other has changed. Its caller then falls back to `all_changes`.
--
-- The functions name only Rescind's columns, so an administrator can add or drop another one at any time. A new column
-- of Rescind's must be added to the first two lists, and to the UPDATE in `save_effect` or `store`.
do $$
declare
    saga_columns constant name[] := '{id,state,epoch,owner,report,started,part,min_version,labels,undo_reason,pivots}';
    effect_columns constant name[] := '{
        key,seq,tool,version,repeat,digest,request,state,fenced,attempt,unproven,landing,before,result,changed,found,
        undo_try,undo_landing,dirty,restoration,error,landings,unmade,undo_unmade,origin,permanent,resources,fields,
        detects_conflicts,fingerprint,first_turn,last_turn,conflict_saga,facts}';
    wanted record;
begin
    for wanted in
        select name, relation,
            string_agg(format('%%1$s.%I', attname), ', ' order by attnum) filter (where not is_shown) as others,
            string_agg(format('%1$L, become.%1$I', attname), ', ' order by attnum) filter (where is_shown) as members,
            string_agg(format(case atttypid when 'jsonb'::regtype
                then 'case when coalesce(was.%1$I, ''null'') = coalesce(become.%1$I, ''null'') then %1$L end'
                else 'case when was.%1$I is not distinct from become.%1$I then %1$L end' end, attname),
                ', ' order by attnum) filter (where is_shown) as equal
        from (values
            ('all_changes', 'saga'::regclass, null::name[]),
            ('state_changes', 'saga', '{state}'),
            ('all_changes', 'effect', null),
            ('outcome_changes', 'effect', '{state,unproven,landing,result,facts}'),  -- `save_effect` writes just these
            ('first_changes', 'effect',
                '{key,seq,tool,version,repeat,digest,request,state,attempt,unproven,landing,origin,permanent,first_turn}')
        ) as defined (name, relation, columns)
        join pg_attribute on attrelid = relation
            and attname = any (case relation when 'saga'::regclass then saga_columns else effect_columns end),
        lateral (select (attname = any (columns)) is not false) as used (is_shown)
        group by name, relation
    loop
        execute format(
            'create or replace function %1$I(was %2$s, become %2$s) returns jsonb language sql stable as %3$L',
            wanted.name, wanted.relation, format(
                'select case when %s then jsonb_build_object(%s) - array_remove(array[%s], null) end',
                case when wanted.others is null then 'true' else format(
                    'record_image_eq(row(%s), row(%s))', format(wanted.others, 'was'), format(wanted.others, 'become')) end,
                wanted.members, wanted.equal));
    end loop;
end $$;

-- The hash of a journal entry, chained to the previous entry's `head`. This is a stored format, which `compute_hash` in
-- _verify.py repeats.
create or replace function hash_entry(
    head bytea, saga_id text, line_n bigint, line_at timestamptz, line_event text, line_body jsonb
) returns bytea language plpgsql immutable as $$
begin
    return sha256(head || convert_to(
        concat_ws(E'\n', line_n, (extract(epoch from line_at) * 1000000)::bigint, line_event, saga_id, line_body), 'utf8'));
end $$;

-- Write the effect's row, and return the columns that have changed.
create or replace function save_effect(was effect, become effect) returns jsonb language plpgsql as $$
declare
    written jsonb;
begin
    become.stage := stage_of(become);
    if was.key is null then
        insert into effect select become.*;
        written := first_changes(was, become);
        if written is null then
            written := all_changes(was, become);
        end if;
        return written;
    end if;
    written := outcome_changes(was, become);
    if written is not null then  -- only an outcome or a fact is recorded
        update effect set state = become.state, unproven = become.unproven, landing = become.landing,
            result = case when become.result = was.result then result else become.result end,
            facts = become.facts, stage = become.stage
        where key = become.key;
        return written;
    end if;
    update effect set
        seq = become.seq, tool = become.tool, version = become.version, repeat = become.repeat,
        digest = become.digest, state = become.state, fenced = become.fenced,
        attempt = become.attempt, unproven = become.unproven, landing = become.landing,
        -- Assigning an equal value would store a large one again.
        request = case when become.request = was.request then request else become.request end,
        before = case when become.before = was.before then before else become.before end,
        result = case when become.result = was.result then result else become.result end,
        origin = case when become.origin = was.origin then origin else become.origin end,
        changed = become.changed, found = become.found,
        landings = become.landings, unmade = become.unmade, undo_unmade = become.undo_unmade,
        undo_try = become.undo_try, undo_landing = become.undo_landing, dirty = become.dirty,
        restoration = become.restoration, error = become.error,
        permanent = become.permanent, resources = become.resources, fields = become.fields,
        detects_conflicts = become.detects_conflicts, fingerprint = become.fingerprint,
        first_turn = become.first_turn, last_turn = become.last_turn, conflict_saga = become.conflict_saga,
        facts = become.facts, stage = become.stage
    where key = become.key;
    return all_changes(was, become);
end $$;

-- Whether a closed saga must unwind again, because an effect that was believed gone has appeared.
create or replace function must_reopen(this saga, was effect, become effect) returns boolean
language sql immutable as $$
    select this.state = 'closed' and become.state in ('applied', 'stuck', 'in_doubt')
$$;

-- Whether an effect has appeared that the saga did not commit: one believed absent, or a second one.
create or replace function is_late_effect(this saga, was effect, become effect) returns boolean
language sql immutable as $$
    select is_in_commit(this, was) and become.state = 'applied' and case
        when was.state in ('applied', 'undoing', 'stuck') then may_be_duplicated(become) and not may_be_duplicated(was)
        else true end
$$;

-- Mark a step as stuck for which `is_late_effect` holds. The commit stands, so only this step goes to an operator. The
-- journal entry has the outcome of a conflict, so that the step is not retried automatically.
create or replace function escalate_late_effect(entered saga, was effect) returns saga language plpgsql as $$
declare
    this saga := entered;
    become effect := was;
begin
    become.state := 'stuck';
    become.fenced := true;
    if may_be_duplicated(was) then
        become.error := 'a late attempt ' || case when was.dirty then 'applied' else 'may have applied' end
            || ' the step a second time. The saga stays committed, with the effect in the step''s result. Remove any '
            'other by hand and run `rescind resolve`, or run `rescind waive` to keep both';
    else
        become.error := 'a late attempt applied the step, which is no part of the commit. The saga stays committed. '
            'Run `rescind retry` to undo this step alone, or `rescind waive` to keep it';
        this.part := this.part || was.key;
        become := with_facts(become, jsonb_build_object(
            'undo_requested', true, 'late_since', coalesce(was.facts -> 'late_since', to_jsonb(this.n)),
            'undo_reason', '{"kind": "failed", "message": "the step took effect after the saga had committed"}'::jsonb));
    end if;
    return store('give_up', entered, this, was, become, '{"outcome": "conflict"}');
end $$;

create or replace function is_nothing_outstanding(saga_id text) returns boolean language plpgsql stable as $$
begin
    return not exists (select from effect as e where saga = saga_id and is_in_stage(e, '{active,no_op,unresolved}'));
end $$;

-- The saga columns for a journal entry: all of them in the first entry, then only the changes.
create or replace function saga_changes(entered saga, this saga) returns jsonb language plpgsql stable as $$
declare
    written jsonb;
begin
    if entered.n = 0 then
        return to_jsonb(this) - '{n,head}'::text[];
    end if;
    written := state_changes(entered, this);
    if written is null then
        written := all_changes(entered, this);
    end if;
    return written;
end $$;

-- Keep `retried_undo` up to date when an effect changes its state. A step that was in doubt is undone only in a
-- rollback, and a decision about a committed duplicate is followed by no undo.
create or replace function track_retry(this saga, was effect, become effect) returns void language plpgsql as $$
begin
    if become.state not in ('applied', 'undoing') then
        delete from retried_undo where key = was.key;
    elsif (was.state = 'stuck' and not is_committed_duplicate(this, was))
        or (was.state = 'in_doubt' and (this.state = 'unwinding' or was.key = any (this.part)))
    then
        insert into retried_undo values (was.key, was.state) on conflict do nothing;
    end if;
end $$;

-- Write the effect, the saga, its locks and one journal entry with the changes, and return the saga's row as stored.
-- `line_event` names the entry, and `detail` has its further members. `was` and `become` are null if no effect changes.
-- The column `undo_reason` is journaled here, but written by `with_undo_reason`.
--
-- Other functions search the journal by event name and by the members of the body, so both are a stored format. The
-- rules below hold for every change, so the stored rows can differ from `this` and `become`.
create or replace function store(
    line_event text, entered saga, this saga, was effect, become effect, detail jsonb default '{}'
) returns saga language plpgsql as $$
declare
    line_at timestamptz := clock_timestamp();
    line_body jsonb := jsonb_strip_nulls(detail);
    old_paths text[];
    new_paths text[];
    is_saga_changed boolean;
begin
    -- 1. Guard the pivot. Every rollback passes through here, whichever function or release starts it.
    if entered.pivots is not null then
        if this.state = 'unwinding' and line_event not in ('keep', 'repair')
            and this.undo_reason ->> 'kind' is distinct from 'requested' and goes_forward(entered)
        then
            raise 'Saga % is past its pivot, so only an operator can undo it. Nothing was changed.', this.id
                using errcode = 'RS003';
        end if;
        if has_forward_hold(become) and become.state = 'applied' and not is_failed(become) then  -- no work is left
            become.facts := become.facts - 'hold' - 'was_with_operator';
        end if;
        perform mark_waiters_due(this.id);
    elsif detail ? 'gate' or (entered.state = 'open' and this.state = 'unwinding') then  -- see `waits_before_undo`
        perform mark_waiters_due(this.id);
    end if;
    -- 2. Write the effect, index its resources for conflict detection, and apply its new state to the saga.
    if become.key is not null then
        if become.state = 'stuck' and become.facts ? 'compensated_turn' then  -- see `awaits_last_look`
            become := with_facts(become, '{"was_stuck": true}');
        end if;
        if num_nonnulls(was.resources, was.fingerprint, was.facts -> 'detected',
                        become.resources, become.fingerprint, become.facts -> 'detected', become.before) > 0
        then  -- other sagas may conflict with the step
            old_paths := used_paths(was);
            new_paths := used_paths(become);
            if new_paths is not null or (become.before is not null and become.first_turn is not null) then
                become := with_last_turn(was, become);
            end if;
        end if;
        line_body := line_body || jsonb_build_object('key', become.key, 'effect', save_effect(was, become));
        if new_paths is distinct from old_paths or (old_paths is not null and become.state <> was.state) then
            perform index_resources(become);
        end if;
        if become.state <> was.state and was.state in ('applied', 'undoing', 'stuck', 'in_doubt') then
            perform track_retry(this, was, become);
        end if;
        if must_reopen(this, was, become) then
            this.state := 'unwinding';
            if this.undo_reason is null or this.undo_reason ? 'is_partial' then  -- an earlier unwind keeps its reason
                this := with_undo_reason(this, jsonb_build_object(
                    'kind', 'failed', 'step', substr(become.key, length(this.id) - strpos(this.id, '/') + 2),
                    'message', 'the step may have taken effect after the saga had finished'));
            end if;
        end if;
        if become.state in ('absent', 'undone', 'resolved') then
            this.part := array_remove(this.part, become.key);
        end if;
    end if;
    -- 3. Close an unwinding saga that has nothing left to undo. This reads the effect that was just written.
    if this.state = 'unwinding' and become.state is distinct from 'undoing' then  -- a running undo is outstanding
        if is_nothing_outstanding(this.id) then
            if entered.state <> 'unwinding' then  -- the trigger `transition` checks each of the two changes
                update saga set state = 'unwinding' where id = this.id;
            end if;
            this.state := 'closed';
        end if;
    end if;
    -- 4. Update the locks. A saga has a `min_version` before it holds or waits for a lock, so one without it is
    -- skipped. While the saga is open, only a fenced step gives up a request.
    if this.min_version is not null and (this.state <> 'open' or become.fenced) then
        line_body := line_body || update_locks(this, become);
    end if;
    -- 5. Append the entry. Its body must be complete before it is hashed.
    is_saga_changed := entered.n = 0 or this is distinct from entered;
    if is_saga_changed then
        line_body := line_body || jsonb_build_object('saga', saga_changes(entered, this));
    end if;
    this.n := this.n + 1;
    this.head := hash_entry(this.head, this.id, this.n, line_at, line_event, line_body);
    if is_saga_changed then
        update saga set state = this.state, epoch = this.epoch, owner = this.owner, report = this.report,
            part = this.part, min_version = this.min_version, labels = this.labels, pivots = this.pivots,
            n = this.n, head = this.head
        where id = this.id;
    else
        update saga set n = this.n, head = this.head where id = this.id;
    end if;
    insert into journal values (this.id, this.n, line_at, line_event, line_body, this.head);
    if entered.state in ('committed', 'closed') or this.state in ('committed', 'closed') then
        perform index_saga(this);
    end if;
    -- 6. An effect that appears after the seal goes to an operator, in a second entry.
    if entered.state in ('sealed', 'committed') and become.key is not null then
        return case when is_late_effect(entered, was, become) then escalate_late_effect(this, become) else this end;
    end if;
    return this;
end $$;
