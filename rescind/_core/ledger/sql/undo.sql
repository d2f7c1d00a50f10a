-- Functions for the undo activity: `undo_begin` before the compensation, `undo_finish` after it, `give_up` if stuck.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows.
--
-- The effect's columns for its undo are `undo_try` (the number of the latest attempt), `undo_landing` (that attempt's
-- in-flight deadline, or '-infinity' once it has reported) and `restoration` (the grade of a finished undo). The fact
-- `undo` means that the compensation has returned. forward.sql describes `unproven`, `found` and `dirty`.
--
-- tests/rescind/ledger/rules/undo.txt states the rules.

-- The restoration of a step that needed no compensation.
create or replace function nothing_to_undo() returns jsonb language sql immutable as $$
    select '{"grade": "nothing", "detail": null}'::jsonb
$$;

-- Whether the step certainly changed nothing, so that it is undone without a call. `stage_of` has the same rule.
create or replace function is_no_op(was effect) returns boolean language sql immutable as $$
    select was.state = 'applied' and not was.changed and not was.dirty and was.unproven = '{}'
$$;

-- Whether an operator resolved the effect with residue: it was waived, or the lookup still found it.
create or replace function has_residue(was effect) returns boolean language sql immutable as $$
    select was.state = 'resolved' and coalesce(was.restoration ->> 'grade' = 'residue', false)
$$;

-- Whether an operator reported a manual undo although the lookup still found the effect.
create or replace function is_disputed(e effect) returns boolean language sql immutable as $$
    select e.state = 'resolved' and e.facts ? 'is_disputed'
$$;

-- Whether the step counts as undone although its compensation never returned. It may have cancelled a booking, which is
-- all that the lookup sees, and then failed to refund it. Operators see the step until they decide, but nothing waits.
create or replace function is_unrepeated(e effect) returns boolean language sql immutable as $$
    select e.state = 'undone' and coalesce(e.facts ? 'is_unrepeated', false)
$$;

-- The `Hold` that keeps every attempt from starting, or null.
create or replace function current_hold(e effect) returns jsonb language sql stable as $$
    select case when ((e.facts #>> '{hold,until}')::timestamptz > now()) is not true then null
        when has_forward_hold(e) then describe_forward_hold(e)
        when e.state in ('applied', 'stuck', 'in_doubt')
        then e.facts -> 'hold' || jsonb_build_object('in_flight_until', case when e.undo_landing > now() then e.undo_landing end)
    end
$$;

-- Whether the saga's current owner is an undo that an operator requested after the journal entry `after`.
create or replace function is_requested_since(saga_id text, after bigint) returns boolean language sql stable as $$
    select coalesce((
        select body ? 'who' from journal where saga = saga_id and event = 'claim' and n > after order by n desc limit 1), false)
$$;

-- Record that a call of the compensation may have taken effect without returning, and that it `ended` by that time. The
-- members of `known` are merged into those of an earlier such call. An operator's retry covers only that earlier call.
create or replace function with_unknown_undo(e effect, ended timestamptz, known jsonb) returns effect
language sql stable as $$
    select with_facts(e, jsonb_build_object('unknown_undo',
        jsonb_strip_nulls(jsonb_build_object('names_key', e.facts -> 'undo_names_key'))
        || (coalesce(e.facts -> 'unknown_undo', '{}') - 'is_retry_allowed') || known || jsonb_build_object('at', ended)))
$$;

-- The facts that concern the compensation's calls for one effect, and not for a second or a corrected one.
create or replace function undo_call_facts() returns text[] language sql immutable as $$
    select '{undo,undo_names_key,was_seen,was_seen_last,unknown_undo,may_have_returned,may_be_half_undone,is_repeat_requested}'::text[]
$$;

-- A workflow that does not know of an operator's waiver, as after a reset, must not report the saga as undone.
-- In epoch 0, the caller is that workflow.
create or replace function reject_waived_effect(this saga, was effect) returns void language plpgsql as $$
begin
    if this.epoch = 0 and has_residue(was) then
        raise 'The unwind has ended, and an operator has resolved % with residue. Nothing was changed.', was.key
            using errcode = 'RS003';
    end if;
end $$;

create or replace function undone_no_op(was effect) returns effect language plpgsql as $$
begin
    was.state := 'undone';
    was.fenced := true;
    was.restoration := nothing_to_undo();
    return was;
end $$;

-- The reason for an undo is an `UndoReason`. The saga has that of its unwind, or of its latest partial undo. A step that
-- is undone on its own gets a copy at its first attempt, so that nothing which happens to the saga later changes it.

-- Write the reason and return the saga's row, which the caller must `store` to journal the change.
create or replace function with_undo_reason(this saga, reason jsonb) returns saga language plpgsql as $$
begin
    update saga set undo_reason = reason where id = this.id;
    this.undo_reason := reason;
    return this;
end $$;

-- For a repair: record the reason for an unwind, unless the saga already has one for an unwind.
create or replace function restore_undo_reason(saga_id text, reason jsonb) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, -1);
begin
    if entered.undo_reason is null or entered.undo_reason ? 'is_partial' then
        perform store('repair', entered, with_undo_reason(entered, reason), null, null);
    end if;
    return '{}';
end $$;

-- Why a step is undone apart from the rest of its saga, or null. A recorded reason wins. `given` is the caller's
-- reason, or has the key of a step with the same reason in `same_as`.
create or replace function find_own_reason(this saga, e effect, given jsonb) returns jsonb
language plpgsql stable as $$
begin
    return coalesce(e.facts -> 'undo_reason', case
        when given ? 'same_as' then (select facts -> 'undo_reason' from effect where key = given ->> 'same_as')
        when given is not null then given
        when is_undo_requested(e) then '{"kind": "rolled_back"}'
        when e.key = any (this.part) and this.undo_reason ? 'is_partial' then this.undo_reason
    end);
end $$;

-- Seconds in which a forward attempt or an earlier undo attempt may still be in flight.
create or replace function undo_wait_seconds(was effect) returns float8 language sql volatile as $$
    select greatest(
        case when was.unproven <> '{}' then seconds_until(was.landing) else 0 end,
        seconds_until(was.undo_landing))
$$;

-- Record an undo attempt before it runs. `ttl` is the seconds in which it can take effect. `whole` is true if the whole
-- saga is being undone, and false for a partial undo, such as a savepoint's. `Ledger.undo_begin` describes `options`.
--
-- The member `answer` of the result is one of these, which _results.py describes:
--
--     go       The attempt is recorded. With a `conflict`, it must report that instead of compensating.
--     done     Nothing is left to undo.
--     busy     A forward attempt or an earlier undo attempt is still in flight.
--     blocked  Another saga, or the undo of a dependent step, goes first.
--     refused  The step is unsettled, committed, or waits for an operator or for the pivot's undo.
--
-- An answer other than `go` can still change the step, for example by fencing it or marking it as stuck. Part 1 returns
-- its refusals immediately, and stores only a step that the pivot stops. Parts 2 and 3 must not return: they set `answer`
-- and change `become`, which part 4 stores. Their only other writes are to locks, in `queue_undo` and `grant_locks`.
create or replace function undo_begin(
    saga_id text, caller_epoch int, effect_key text, place int[], ttl float8, whole boolean, options jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter_in_sync(saga_id, caller_epoch);
    this saga := entered;
    was effect := find_effect(saga_id, effect_key);
    become effect := was;
    wait_seconds float8 := undo_wait_seconds(was);
    answer jsonb;
    needed_locks jsonb;
    locked_names jsonb;
    other_saga text;  -- the saga whose work this undo would remove: see `find_conflict`
    is_conflict_undecided boolean;  -- that conflict may end within seconds, so the caller waits instead of reporting it
    own_reason jsonb := find_own_reason(entered, was, options -> 'reason');
begin
    -- 1. Check that the saga allows this undo. An operator's waiver, the pivot and a commit can each forbid it.
    if this.epoch = 0 and this.state <> 'closed' and has_residue(was) then  -- the caller continues with its other steps
        return rejection('not_fitting', 'effect', was.state);
    end if;
    perform reject_waived_effect(this, was);  -- raises the error for the same case in a closed saga
    if this.pivots is not null and was.state in ('applied', 'stuck') then
        if is_held_by_pivot(this, was, own_reason) then
            if this.state = 'unwinding' and was.state = 'applied' then  -- it is retried like a failed undo
                become := with_facts(become, '{"waits_for_pivot": true}');
                become.state := 'stuck';
                become.fenced := true;
                become.error := 'it is not undone while the effect of the saga''s pivot may remain';
                perform store('undo_begin', entered, this, was, become, '{"outcome": "failed"}');
            end if;
            return rejection('not_fitting', 'effect', become.state) || '{"is_held_by_pivot": true}';
        end if;
        become.facts := was.facts - 'waits_for_pivot';
    end if;
    -- A commit forbids neither an undo that was requested after it, nor the repeat of a finished partial undo.
    if is_undo_requested(was) or (was.state = 'undone' and not whole) then
        null;  -- the saga keeps its state
    -- A caller in a later epoch of a committed saga has claimed it for a partial undo.
    elsif (this.state = 'committed' and this.epoch = 0) or (this.state = 'sealed' and not whole)
        or (is_committed_duplicate(this, was) and not whole)
    then
        return rejection('saga_committed', 'saga', this.state);
    elsif whole and this.state in ('open', 'sealed') then
        this.state := 'unwinding';
    end if;

    -- 2. Decide by the step. The first branch that fits sets `answer`, and only the last can leave it null.
    -- The holds, waits and locks come last, so they concern only a step that is applied, undoing or stuck.
    if was.key is null and (options ->> 'was_applied')::boolean then
        become := tombstone(saga_id, effect_key, place);
        become.state := 'in_doubt';
        become.error := 'the step was applied, but the ledger has no record of it';
        answer := rejection('unsettled', 'effect', become.state);
    elsif was.key is null then
        become := tombstone(saga_id, effect_key, place);
        answer := jsonb_build_object('answer', 'done', 'restoration', nothing_to_undo());
    elsif is_no_op(was) then
        become := undone_no_op(was);
        answer := jsonb_build_object('answer', 'done', 'restoration', nothing_to_undo());
    elsif was.state in ('absent', 'undone', 'resolved') then
        become.fenced := true;
        answer := jsonb_build_object(
            'answer', 'done', 'restoration', coalesce(was.restoration, nothing_to_undo()));
    elsif was.state in ('intended', 'in_doubt') then
        answer := rejection('unsettled', 'effect', was.state);
    elsif current_hold(was) is not null then
        become.state := 'stuck';
        become.error := case was.state when 'applied' then 'a hold stopped its undo' else was.error end;
        answer := rejection('not_fitting', 'effect', become.state) || jsonb_build_object('hold', current_hold(was));
    elsif awaits_decision(was) and not is_requested_since(saga_id, find_reopening(was)) then
        -- This also stops the sweeper, a reset workflow and a reconciliation that retries every step.
        become.state := 'stuck';
        become.error := case was.state when 'applied' then 'it was reopened, and the lookup finds its effect' else was.error end;
        answer := rejection('not_fitting', 'effect', become.state);
    elsif wait_seconds > 0 then
        become.fenced := true;
        answer := jsonb_build_object('answer', 'busy', 'wait', wait_seconds);
    elsif is_dependent_undoing(was) then
        become.fenced := true;
        answer := blocked('dependent', saga_id);
    else
        become.fenced := true;
        if this.min_version is not null or used_paths(was) is not null then
            needed_locks := case when not awaits_last_look(was) then locks_to_retake(saga_id, was) end;
            answer := queue_undo(saga_id, needed_locks, used_paths(was));
        end if;
        if was.facts -> 'undo' is null then  -- once the compensation has returned, it is too late to spare anything
            select * into other_saga, is_conflict_undecided from find_conflict(was);
        end if;
        if answer is null and is_conflict_undecided then
            answer := blocked('in_flight', other_saga);
        end if;
    end if;

    -- 3. Nothing is in the way, so record the attempt.
    if answer is null then
        locked_names := case when needed_locks is not null then grant_locks(saga_id, 'undo', needed_locks) end;
        become.state := 'undoing';
        become.conflict_saga := other_saga;
        become.facts := become.facts - 'is_unrepeated';  -- each attempt decides that again
        if was.facts -> 'undo' is null then
            become.facts := become.facts - 'compensated_turn';
        end if;
        if isfinite(was.undo_landing) then  -- the previous attempt never reported, as when its worker was killed
            become := with_unknown_undo(become, was.undo_landing, '{"has_timed_out": true}');
            become := with_facts(become, '{"was_seen_last": false}');
        end if;
        become.facts := become.facts - 'undo_names_key';
        if options ? 'names_key' then  -- recorded in advance, because the worker may be killed
            become := with_facts(become, jsonb_build_object('undo_names_key', options -> 'names_key'));
        end if;
        become.undo_try := was.undo_try + 1;
        become.undo_landing := in_seconds(ttl);
        answer := describe_step(become) || jsonb_build_object(
            'answer', 'go', 'attempt', become.undo_try, 'tries', become.undo_try - coalesce(become.undo_unmade, 0),
            'conflict', become.conflict_saga,
            'copy_wait', seconds_until(coalesce((was.facts ->> 'copy_deadline')::timestamptz, '-infinity')),
            'is_baseline_stale', case when was.before is null or was.facts ? 'undo' then false else is_baseline_stale(was) end,
            'reason', coalesce(own_reason, case when not this.undo_reason ? 'is_partial' then this.undo_reason end),
            'is_unprotected', was.fingerprint is not null and used_paths(was) is null and was.detects_conflicts is null);
    end if;

    -- 4. Store what has changed, whatever the answer is.
    if options ? 'was_delivered' and was.state = 'applied' then
        become := with_facts(become, jsonb_build_object('was_delivered', options -> 'was_delivered'));
    end if;
    if own_reason is not null then
        become := with_facts(become, jsonb_build_object('undo_reason', own_reason));
    end if;
    if become is distinct from was or this.state <> entered.state then
        this := store('undo_begin', entered, this, was, become, jsonb_build_object(
            'locked', locked_names, 'call_id', case when become.undo_try > was.undo_try then options -> 'call_id' end,
            -- `is_retried` and `describe_open_effects` read a stuck step's cause from this member.
            'outcome', case when answer ? 'hold' then 'failed' end));
    end if;
    return answer;
end $$;

-- Set one fact that an undo attempt has learned, such as that its compensation returned. The call is accepted in any
-- epoch, but is ignored unless the step is 'undoing' or 'stuck'. These facts are special:
--
--     unknown_undo      The value is merged into the earlier one, and gets the ledger's time.
--     undo              JSON null removes the fact, so that the compensation is called again. `encode_fact` leaves
--                       that null unencrypted.
--     compensated_turn  `true` is replaced by the next `turn`. Once recorded, the turn is not moved.
--     was_seen_last     It is ignored during a hold, as if the hold had come just after the attempt. `resolve` clears
--                       this fact when a hold stops an undo.
--     result_fields     It is accepted in any state, because it is for an operator who confirms a failed step.
create or replace function record_facts(saga_id text, effect_key text, fact text, fact_value jsonb) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := known_effect(saga_id, effect_key);
    become effect := case fact
        when 'unknown_undo' then with_unknown_undo(was, clock_timestamp(), fact_value)
        else with_facts(was, jsonb_build_object(fact, fact_value)) end;
begin
    if fact = 'undo' and fact_value = 'null' then  -- the compensation returned before the provider showed the effect
        become.facts := was.facts - 'undo';
    elsif fact = 'compensated_turn' and fact_value = 'true' then  -- only the ledger knows the turn
        become := case when was.facts ? 'compensated_turn' then was
            else with_facts(was, jsonb_build_object('compensated_turn', nextval('turn'))) end;
    end if;
    if fact = 'was_seen_last' and current_hold(was) is not null then
        become := was;
    end if;
    if (was.state in ('undoing', 'stuck') or fact = 'result_fields') and become is distinct from was then
        entered := store('record_facts', entered, entered, was, become);
    end if;
    return jsonb_build_object('state', was.state);
end $$;

-- The seconds since the step's first journal entry. Only an undo that its provider has declined asks for them.
create or replace function step_age(saga_id text, effect_key text) returns jsonb language sql stable as $$
    select jsonb_build_object('seconds', coalesce((
        select extract(epoch from now() - at) from journal
        where saga = saga_id and body ->> 'key' = effect_key order by n limit 1), 0))
$$;

-- Move the in-flight deadline of an undo attempt whose code is still running.
create or replace function extend_undo(saga_id text, effect_key text, attempt_n int, seconds float8) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
begin
    if (was.state = 'undoing' or (was.facts ? 'hold' and isfinite(was.undo_landing))) and was.undo_try = attempt_n then
        become.undo_landing := in_seconds(seconds);
        perform store('record_facts', entered, entered, was, become);
    end if;
    return jsonb_build_object('state', was.state);
end $$;

-- Record an undo attempt's outcome. The report is accepted from any caller in any epoch. `try_outcome` is one of these:
--
--     undone           The effect is gone. A `dirty` step becomes 'applied' again, so that its next effect is undone.
--     conflict, final  The step becomes 'stuck'.
--     failed           The step stays 'undoing', for the next attempt.
--     unmade           The same, but the attempt made no call and does not count.
--
-- Only 'undone' counts if it comes from an attempt other than the latest.
create or replace function undo_finish(
    saga_id text, effect_key text, attempt_n int, try_outcome text, restoration_body jsonb, error_text text
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
    is_latest_attempt boolean := attempt_n = was.undo_try;
    -- The results of the step's further effects, which `finish_applied` has queued. Each undo takes the first.
    other_results jsonb := case when was.dirty then was.facts -> 'other_results' end;
begin
    -- The first report of the latest attempt still finds its deadline set. Any other report may have been resent.
    if try_outcome = 'undone' and not (is_latest_attempt and isfinite(was.undo_landing)) then
        if exists (
            select from journal
            where saga = saga_id and event = 'undo_finish'
              and body @> jsonb_build_object('key', effect_key, 'try', attempt_n, 'outcome', 'undone')
        ) then  -- a resent report must not also clear a second effect
            return jsonb_build_object('state', was.state);
        end if;
    end if;
    if is_latest_attempt and was.state in ('undoing', 'stuck') then
        become.undo_landing := '-infinity';
    end if;
    -- An attempt that is later than the last recorded one began before a failover, which lost its start.
    if try_outcome = 'undone' and (was.state in ('undoing', 'stuck') or (was.state = 'applied' and attempt_n > was.undo_try)) then
        become.fenced := true;
        become.undo_try := greatest(was.undo_try, attempt_n);
        become.state := case when was.dirty then 'applied' else 'undone' end;
        become.facts := was.facts - undo_call_facts() - 'other_results';
        become.dirty := coalesce(jsonb_array_length(other_results) > 1, false);
        if other_results is not null then
            become.result := nullif(other_results -> 0, 'null');
        end if;
        if become.dirty then
            become := with_facts(become, jsonb_build_object('other_results', other_results - 0));
        end if;
        if was.before is not null and restoration_body ->> 'grade' <> 'nothing' then
            become := with_facts(become, jsonb_build_object('undone_turn', nextval('turn')));
        end if;
        become.restoration := restoration_body;
        become.error := null;
        if is_unrepeated(become) then
            insert into unrepeated_undo values (effect_key) on conflict do nothing;
        end if;
    elsif try_outcome in ('conflict', 'final') and is_latest_attempt and was.state = 'undoing' then
        become.state := 'stuck';
        become.restoration := restoration_body;
        become.error := error_text;
    elsif try_outcome in ('failed', 'unmade') and is_latest_attempt and was.state = 'undoing' then
        become.error := coalesce(error_text, was.error);  -- an attempt that only waits keeps the provider's error
        if try_outcome = 'unmade' and isfinite(was.undo_landing) then  -- ignore a duplicate report
            become.undo_unmade := coalesce(was.undo_unmade, 0) + 1;
        end if;
    end if;
    if become is distinct from was then
        entered := store('undo_finish', entered, entered, was, become,
            jsonb_build_object('try', attempt_n, 'outcome', try_outcome));
    end if;
    if become.state = 'undone' and was.state <> 'undone' and attempt_n <= (was.facts ->> 'overlapped_undo')::int
        and cardinality(was.unproven) > was.found::int
    then
        -- A forward attempt may have acted after the compensation. Treat its report as if it arrived now.
        was := known_effect(saga_id, effect_key);
        become := with_overlap(was);
        perform store('finish', entered, entered, was, become,
            jsonb_build_object('attempt', was.unproven[cardinality(was.unproven)], 'outcome', 'unknown'));
    end if;
    return jsonb_build_object('state', become.state);
end $$;

-- Mark a step as stuck, because it has no compensation or its attempts are exhausted. An applied step of a saga that
-- goes forward, and a step in any state other than 'applied' or 'undoing', stay as they are.
create or replace function give_up(saga_id text, caller_epoch int, effect_key text, why text) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
begin
    if was.state = 'undoing' or (was.state = 'applied' and not goes_forward(entered)) then
        if entered.state in ('sealed', 'committed') and entered.epoch = 0 and not is_undo_requested(was) then
            raise 'Saga % is %, so its effects cannot be marked stuck. Nothing was changed.', saga_id, entered.state
                using errcode = 'RS003';
        end if;
        become.state := 'stuck';
        become.fenced := true;
        become.error := why;
        perform store('give_up', entered, entered, was, become);
    end if;
    return jsonb_build_object('state', become.state);
end $$;

-- Record that a workflow has compensated a step itself after the seal, so that no later undo repeats the compensation.
-- A step that may have a second effect stays applied.
create or replace function record_explicit_undo(saga_id text, effect_key text) returns jsonb language plpgsql as $$
declare
    entered saga;
    was effect;
    become effect;
begin
    if not exists (select from effect where saga = saga_id and key = effect_key) then  -- purged
        return '{"state": "applied"}';
    end if;
    entered := enter(saga_id, null);
    was := known_effect(saga_id, effect_key);
    become := was;
    if entered.state in ('sealed', 'committed') and was.state = 'applied' and not was.dirty
        and (was.unproven = '{}' or (was.origin ->> 'may_duplicate')::boolean is not true)
    then
        become.state := 'undone';
        become.fenced := true;
        become.restoration := '{"grade": "unverified", "detail": "the workflow called the compensation after the commit"}';
        perform store('undo_finish', entered, entered, was, become, '{"try": 0, "outcome": "undone"}');
    end if;
    return jsonb_build_object('state', become.state);
end $$;

-- Concurrent undo -----------------------------------------------------------------------------------------------------

-- Which steps of a saga with `parallel_undo` may be undone concurrently. Workflows schedule by the same rule: see
-- `UndoOrder`.

-- An effect's `UndoOrder`, or null if it must be undone on its own. That includes an effect that restores earlier state
-- without saying where, and one with so many resources that a page of an unwind could not list them.
create or replace function undo_order(e effect) returns jsonb language plpgsql stable as $$
declare
    paths text[];
begin
    if jsonb_typeof(e.origin -> 'concurrent_steps') is distinct from 'array' then
        return null;
    end if;
    paths := used_paths(e);
    if (paths is null and (e.detects_conflicts or e.before is not null)) or length(paths::text) > 2000 then
        return null;
    end if;
    return jsonb_build_object('concurrent_steps', e.origin -> 'concurrent_steps', 'paths', coalesce(paths, '{}'));
end $$;

-- Whether two steps may be undone concurrently: the later one lists the earlier one, or the step whose child saga has
-- it, among its `concurrent_steps`, and their resources do not overlap.
create or replace function are_independent(earlier effect, later effect) returns boolean language sql stable as $$
    select undo_order(earlier) is not null and undo_order(later) is not null
        and exists (
            select from jsonb_array_elements_text(undo_order(later) -> 'concurrent_steps') as step
            where starts_with(split_part(later.saga, '/', 1) || '/' || earlier.key || '/', later.saga || '/' || step || '/'))
        and not exists (
            select from unnest(used_paths(earlier)) as a, unnest(used_paths(later)) as b where paths_overlap(a, b))
$$;

-- Whether the compensation of a step that may depend on the effect can still be in flight. Only the next 200 active steps
-- are read, which keeps an unwind linear.
create or replace function is_dependent_undoing(e effect) returns boolean language plpgsql as $$
begin
    if jsonb_typeof(e.origin -> 'concurrent_steps') is distinct from 'array' then
        return false;
    end if;
    return exists (
        select
        from (
            select l as later from effect as l where saga = e.saga and stage = 'active' and stage_of(l) = 'active' and seq > e.seq
            order by seq limit 200) as nearest
        where case when (later).state = 'undoing' and (later).undo_landing > clock_timestamp()
            then not are_independent(e, later) end);
end $$;

-- For a rollback to a savepoint: the order of those effects that have one, by key.
create or replace function undo_orders(keys text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('orders', jsonb_strip_nulls(coalesce(jsonb_object_agg(key, undo_order(e)), '{}')))
    from effect as e where key = any (keys)
$$;
