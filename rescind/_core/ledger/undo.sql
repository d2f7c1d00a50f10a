-- Functions for the undo activity: `undo_begin` before the compensation, `undo_finish` after it, `give_up` if stuck.

create or replace function nothing_to_undo() returns jsonb language sql immutable as $$
    select '{"grade": "nothing", "detail": null}'::jsonb
$$;

create or replace function is_no_op(was effect) returns boolean language sql immutable as $$
    select was.state = 'applied' and not was.changed and not was.dirty and was.unproven = '{}'
$$;

-- Whether an operator resolved the effect with residue: it was waived, or the lookup still found it.
create or replace function is_left(was effect) returns boolean language sql immutable as $$
    select was.state = 'resolved' and coalesce(was.restoration ->> 'grade' = 'residue', false)
$$;

-- Operators act only after the unwind has ended, so a later unwind in the same epoch comes from a reset workflow.
create or replace function refuse_left(this saga, was effect) returns void language plpgsql as $$
begin
    if this.epoch = 0 and is_left(was) then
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

-- Seconds in which a forward attempt or an earlier undo attempt may still be in flight.
create or replace function undo_busy(was effect) returns float8 language sql volatile as $$
    select greatest(
        case when was.unproven <> '{}' then seconds_until(was.landing) else 0 end,
        seconds_until(was.undo_landing))
$$;

create or replace function undo_begin(
    saga_id text, caller_epoch int, effect_key text, place int[], ttl float8, whole boolean, options jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter_in_step(saga_id, caller_epoch);
    this saga := entered;
    was effect := find_effect(saga_id, effect_key);
    become effect := was;
    wait float8 := undo_busy(was);
    answer jsonb;
    locks jsonb;
    locked jsonb;
    conflict record;
begin
    perform refuse_left(this, was);
    -- A caller in a later epoch of a committed saga has claimed it for a partial undo.
    if (this.state = 'committed' and this.epoch = 0) or (this.state = 'sealed' and not whole) then
        return refused('saga_committed', 'saga', this.state);
    elsif whole and this.state in ('open', 'sealed') then
        this.state := 'unwinding';
    end if;

    if was.key is null and (options ->> 'was_applied')::boolean then
        become := tombstone(saga_id, effect_key, place);
        become.state := 'in_doubt';
        become.error := 'the step was applied, but the ledger has no record of it';
        answer := refused('unsettled', 'effect', become.state);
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
        answer := refused('unsettled', 'effect', was.state);
    elsif wait > 0 then
        become.fenced := true;
        answer := jsonb_build_object('answer', 'busy', 'wait', wait);
    elsif is_dependent_undoing(was) then
        become.fenced := true;
        answer := blocked('dependent', saga_id);
    else
        become.fenced := true;
        if this.min_version is not null or used_paths(was) is not null then
            locks := locks_to_retake(saga_id, was);
            answer := queue_undo(saga_id, locks, used_paths(was));
        end if;
        conflict := find_conflict(was);
        if answer is null and conflict.undecided then
            answer := blocked('in_flight', conflict.other_saga);
        end if;
    end if;
    if answer is null then
        locked := case when locks is not null then grant_locks(saga_id, 'undo', locks) end;
        become.state := 'undoing';
        become.conflict_saga := conflict.other_saga;
        become.undo_try := was.undo_try + 1;
        become.undo_landing := in_seconds(ttl);
        answer := jsonb_build_object(
            'answer', 'go', 'attempt', become.undo_try, 'tries', become.undo_try - coalesce(become.undo_unmade, 0),
            'request', was.request, 'before', was.before, 'origin', was.origin, 'conflict', become.conflict_saga,
            'result', was.result, 'unproven', was.unproven, 'tool', was.tool, 'version', was.version);
    end if;
    if become is distinct from was or this.state <> entered.state then
        perform store('undo_begin', entered, this, was, become, jsonb_build_object(
            'locked', locked, 'call_id', case when become.undo_try > was.undo_try then options -> 'call_id' end));
    end if;
    return answer;
end $$;

-- For version 3 and 4 workers.
create or replace function undo_begin(
    saga_id text, caller_epoch int, effect_key text, place int[], ttl float8, whole boolean
) returns jsonb language plpgsql as $$
declare
    answer jsonb;
begin
    perform reject_old_worker(saga_id);
    answer := undo_begin(saga_id, caller_epoch, effect_key, place, ttl, whole, '{}');
    if answer ->> 'conflict' is not null then
        raise 'The undo of % conflicts with another saga, which needs a worker with Rescind 0.3.0 or later', effect_key
            using errcode = '55000';
    end if;
    return case answer ->> 'answer' when 'blocked' then '{"answer": "busy", "wait": 1}' else answer end;
end $$;

-- Accepted from any caller in any epoch. Conflicts and failures count only if they come from the latest attempt.
create or replace function undo_finish(
    saga_id text, effect_key text, attempt_n int, try_outcome text, restoration_body jsonb, error_text text
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
    is_last boolean := attempt_n = was.undo_try;
begin
    if try_outcome = 'undone' and not is_last and exists (
        select from journal
        where saga = saga_id and event = 'undo_finish'
          and body @> jsonb_build_object('key', effect_key, 'try', attempt_n, 'outcome', 'undone')
    ) then  -- a resent report must not also finish the second undo of an effect that was applied twice
        return jsonb_build_object('state', was.state);
    end if;
    if is_last and was.state in ('undoing', 'stuck') then
        become.undo_landing := '-infinity';
    end if;
    if try_outcome = 'undone' and was.state in ('undoing', 'stuck') then
        become.state := case when was.dirty then 'applied' else 'undone' end;
        become.dirty := false;
        become.restoration := restoration_body;
        become.error := null;
    elsif try_outcome in ('conflict', 'final') and is_last and was.state = 'undoing' then
        become.state := 'stuck';
        become.restoration := restoration_body;
        become.error := error_text;
    elsif try_outcome in ('failed', 'unmade') and is_last and was.state = 'undoing' then
        become.error := error_text;
        if try_outcome = 'unmade' and isfinite(was.undo_landing) then  -- ignore a duplicate report
            become.undo_unmade := coalesce(was.undo_unmade, 0) + 1;
        end if;
    end if;
    if become is distinct from was then
        perform store('undo_finish', entered, entered, was, become,
            jsonb_build_object('try', attempt_n, 'outcome', try_outcome));
    end if;
    return jsonb_build_object('state', become.state);
end $$;

create or replace function give_up(saga_id text, caller_epoch int, effect_key text, why text) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
begin
    if was.state in ('applied', 'undoing') then
        if entered.state in ('sealed', 'committed') and entered.epoch = 0 then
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
