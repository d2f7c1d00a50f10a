-- Whether a retry or a reset may call a step again. There are six rules, and the first that answers decides.
--
-- `begin` applies these before each attempt:
--     1. answer_after_seal      A saga that is no longer open only repeats its earlier answers.
--     2. answer_past_pivot      Past a pivot, a reset must take the path that the earlier run took.
--     3. answer_repeated_step   An applied step returns its result, and one that may be applied is not called blindly.
--     4. find_pivot_obstacle    Past a pivot, a call is not repeated under another step's name.
--
-- `ask` applies these before it asks an operator:
--     5. recall_decision        A decision that chose an earlier run's path stands.
--     6. may_call_again         A reset calls the step at which the saga had stopped, without another decision.
--
-- An answer is a result of `begin_step` (forward.sql), and null lets the next rule decide. `this` is the saga's row, which
-- the caller has locked, and `was` is the stored row of the step or of its approval request. These functions write
-- nothing. `run` is the calling Temporal run, so a step whose `calling_run` differs was called by an earlier run.

-- The step's name in its saga, such as 'ship#1'.
create or replace function step_name(e effect) returns text language sql immutable as $$
    select substr(e.key, length(e.saga) - strpos(e.saga, '/') + 2)
$$;

-- Whether the workflow's code received the step's result, and then had the step undone, for example by a savepoint.
-- The run that made the call records that with its undo. If the fact is not recorded, a result counts as
-- delivered unless the step failed or was itself the reason for the undo.
create or replace function was_withdrawn(e effect) returns boolean language plpgsql stable as $$
begin
    return known_state(e) = 'undone' and e.result is not null and not is_undone_since_seal(e.saga)
        and coalesce((e.facts ->> 'was_delivered')::boolean,
            not is_failed(e) and (e.facts #>> '{undo_reason,step}') is distinct from step_name(e));
end $$;

-- The run that last called the step, whether or not the call began.
create or replace function calling_run(e effect) returns text language sql immutable as $$
    select coalesce(origin_of(e) ->> 'run_id', e.facts ->> 'run_id')
$$;

-- Whether the workflow went on after the step, or the request about it, last changed its state. For example, `bill#1`
-- was declined, and `bill#2` then began. A reset must take the same path, because no rollback would remove a second bill.
-- Only a step's first attempt counts. If `bill#1` and `mail#1` failed concurrently, a reset calls both again.
create or replace function was_overtaken(saga_id text, effect_key text) returns boolean language sql stable as $$
    -- Take the latest entry that is a seal, any step's first attempt, or a change of state of this step or its request.
    -- The step was overtaken if that entry is not about the step.
    select coalesce((
        select effect_key is distinct from coalesce(body ->> 'key', body ->> 'gate') from journal as entry
        where saga = saga_id and (
            event = 'seal' or (body #>> '{effect,state}' = 'intended' and not exists (
                select from journal where saga = saga_id and n < entry.n and body ->> 'key' = entry.body ->> 'key'
                    and body #>> '{effect,state}' = 'intended'))
            or (body ->> 'key' = effect_key and body -> 'effect' ? 'state')
            or (body ->> 'gate' = effect_key and body -> 'approval' ? 'state'))
        order by n desc limit 1), false)
$$;

-- Whether a run that was reset must not call this step. A `caller_run` of '' stands for any new run. There are three
-- reasons:
--
-- - The workflow went on after the step: see `was_overtaken`.
-- - An earlier run was told to call the failed step again. A worker may be about to begin `bill#2` for it, whose
--   activity outlives the reset. So the new run skips `bill#1` and goes on to `bill#2` too.
-- - The step's failure had another step undone. If a savepoint has undone `wrap#1` because `card#1` failed, the card
--   must not be sent without its gift.
create or replace function was_replaced(e effect, caller_run text) returns boolean language sql stable as $$
    select was_overtaken(e.saga, e.key) or (is_failed(e)
        and exists (select from gate where key = e.key and state = 'granted' and run <> caller_run))
        or exists (select from effect as other where other.saga = e.saga
            and case when other.facts #>> '{undo_reason,step}' = step_name(e) then was_withdrawn(other) end)
$$;

-- Whether a reset may repeat a replaced step with other arguments. For example, `label#1` was declined for its address,
-- an operator had it called again, and `label#2` was declined too. Nothing has taken effect with the old address.
create or replace function accepts_new_input(e effect) returns boolean language sql stable as $$
    select not exists (select from effect where saga = e.saga and seq >= e.seq and tool = e.tool and state <> 'absent')
$$;

-- Rule 1. A reset to before the commit, or a retry of the workflow task that sealed the saga, gets the result again.
-- After a reset, the workflow must take the same path to its commit. So a step that failed fails again, and one that
-- returned and was then undone, for example by a savepoint, returns again. Its second undo does nothing.
create or replace function answer_after_seal(old_saga saga, old_step effect, run text, same_request boolean)
returns jsonb language plpgsql as $$
begin
    return case
        when old_saga.state not in ('sealed', 'committed') or not same_request
        then rejection('saga_not_open', 'saga', old_saga.state)
        when old_step.state = 'applied' and old_step.undo_try = 0 then answer_repeated_step(old_step, true)
        when old_saga.epoch > 0 or old_saga.owner = run then rejection('saga_not_open', 'saga', old_saga.state)
        when old_step.state = 'undone' and was_withdrawn(old_step) then jsonb_build_object('answer', 'replay', 'result', old_step.result)
        when old_step.state in ('absent', 'undone') then rejection('decided', 'effect', old_step.state)
        else rejection('saga_not_open', 'saga', old_saga.state) end;
end $$;

-- Rules 2 to 4, in order.
create or replace function answer_in_open_saga(
    this saga, was effect, effect_key text, place int[], run text, request_digest text, same_request boolean, options jsonb
) returns jsonb language plpgsql as $$
begin
    return coalesce(
        case when was.key is not null and this.pivots is not null
            then answer_past_pivot(this, was, run, request_digest, same_request) end,
        case when was.key is not null then answer_repeated_step(was, same_request) end,
        case when this.pivots is not null or options ? 'equal_steps'
            then find_pivot_obstacle(this, was, effect_key, place, run, request_digest, options) end);
end $$;

-- Rule 2. What `begin` answers for a step that has been begun before, or null if the usual rules apply.
create or replace function answer_past_pivot(this saga, was effect, run text, request_digest text, same_request boolean)
returns jsonb language plpgsql stable as $$
begin
    if not goes_forward(this) then
        return null;
    elsif was.state = 'undone' and same_request and was_withdrawn(was) then
        return jsonb_build_object('answer', 'replay', 'result', was.result);
    elsif was.state <> 'absent' or calling_run(was) = run then
        return null;
    -- After a reset, concurrent calls can get each other's numbers.
    elsif not same_request and exists (
        select from effect where saga = this.id and digest = request_digest and state <> 'absent')
    then
        return rejection('key_reused', 'effect', was.state);
    elsif was_replaced(was, run) then
        return rejection(case when same_request or accepts_new_input(was) then 'decided' else 'key_reused' end, 'effect', was.state);
    elsif was.fenced and not same_request then  -- it fails again, and rule 6 has it called under the next number
        return rejection('fenced', 'effect', was.state);
    end if;
    return null;
end $$;

-- Rule 3. The answer for a step that has been begun before, or null if it may have another attempt.
create or replace function answer_repeated_step(was effect, same_request boolean) returns jsonb
language plpgsql as $$
begin
    if was.state = 'in_doubt' then
        return rejection('in_doubt', 'effect', was.state);
    elsif not same_request and (was.state <> 'absent' or was.fenced) then
        return rejection('key_reused', 'effect', was.state);
    -- An applied step that has failed or has had an undo attempt is not replayed. It is fenced and waits for an undo,
    -- like a payment that was still pending when it was settled.
    elsif was.state = 'applied' and was.undo_try = 0 and not is_failed(was) then
        return jsonb_build_object('answer', 'replay', 'result', was.result, 'undone_by', undone_by(was));
    elsif was.fenced then
        return rejection('fenced', 'effect', was.state);
    elsif was.state not in ('intended', 'absent') then
        return rejection('decided', 'effect', was.state);
    elsif was.unproven = '{}' then
        return null;
    elsif was.repeat = 'never' then
        return rejection('unproven', 'effect', was.state);
    elsif was.repeat = 'looked_up' and was.landing > clock_timestamp() then
        return jsonb_build_object('answer', 'busy', 'wait', seconds_until(was.landing));
    end if;
    return null;
end $$;

-- Rule 4. Why `begin` must reject an attempt that the usual rules allow, or null. No rollback would remove a second
-- effect here. Only a step after the pivot has the option `equal_steps`.
create or replace function find_pivot_obstacle(
    this saga, was effect, effect_key text, place int[], run text, request_digest text, options jsonb
) returns jsonb language plpgsql stable as $$
begin
    if this.pivots is null then  -- a restore has lost the pivot, so a reconciliation would undo this step
        return rejection('keys_differ', 'effect', coalesce(was.state, 'absent'));
    -- An activity outlives a reset. The old run gave up on `card#1` and scheduled `invoice#1`, and the new run has since
    -- called `card#1` again, or has called `card#2` in the invoice's position.
    elsif this.owner <> run then
        if exists (
            select from unpack_origin(options -> 'origin', this.id, effect_key) as caller, effect as e, origin_of(e) as other
            where e.saga = this.id and e.seq <= place and e.key <> effect_key and other ->> 'run_id' <> run
              and other -> 'workflow_id' = caller -> 'workflow_id'
              and (other ->> 'scheduled_at')::timestamptz > (caller ->> 'scheduled_at')::timestamptz)
        then
            return rejection('decided', 'effect', coalesce(was.state, 'absent'));
        end if;
    end if;
    -- Two concurrent branches bill Ada and Ben, and the old run stopped after Ben's `bill#1`. If Ada's branch is faster
    -- after the reset, Ben's call becomes `bill#2`, which is unused.
    if was.key is null and (options ->> 'equal_steps')::int < (
        select count(*) from effect as e
        where e.saga = this.id and e.seq > (select (standing_pivot(this)).seq)
          and case when e.digest = request_digest or options -> 'digests' ? e.digest
              then e.state not in ('absent', 'undone', 'resolved') and origin_of(e) ->> 'run_id' <> run end)
    then
        return rejection('key_reused', 'effect', 'absent');
    end if;
    return null;
end $$;

-- Rule 5. The state in which `ask` finds a request, if what happened before a reset decides it. Otherwise null.
create or replace function recall_decision(this saga, effect_key text, run text, asked_digest text, has_failed boolean)
returns text language plpgsql stable as $$
declare
    e effect := find_effect(this.id, effect_key);
    was gate := (select g from gate as g where key = effect_key);
    is_from_other_run boolean := calling_run(e) <> run;
begin
    if (standing_pivot(this)).key is null or this.state in ('unwinding', 'closed') then
        return null;
    elsif has_failed and e.state = 'applied' and not is_failed(e) then
        return 'used';
    -- An activity of an earlier run has begun the step again, so an approval could make it take effect twice.
    elsif has_failed and e.state in ('intended', 'in_doubt') and e.unproven <> '{}' then
        return 'expired';
    elsif not (was_overtaken(this.id, effect_key) or was_replaced(e, run)) then
        return null;
    elsif was.digest = asked_digest and (was.state in ('rejected', 'expired') or (has_failed and was.state = 'granted')) then
        return was.state;
    elsif has_failed and is_failed(e) and was.state = 'granted' and accepts_new_input(e) then
        return 'granted';
    elsif is_from_other_run and not has_failed then  -- `begin` rejects the step, so its approvers need not be asked
        return 'granted';
    end if;
    -- A concurrent step may have begun between the failure and its request, so an operator decides.
    return null;
end $$;

-- Rule 6. A reset is the operator's decision to continue, so a call that only an earlier run made needs no other. But if
-- an earlier reset had to ask, this one asks too, because that request hides that a fallback has overtaken the step.
create or replace function may_call_again(step effect, was gate, asking_run text) returns boolean language sql stable as $$
    select step.state = 'absent' and calling_run(step) <> asking_run and not was_overtaken(step.saga, step.key)
        and (was.key is null or was.run = calling_run(step) or was.state = 'granted')
$$;
