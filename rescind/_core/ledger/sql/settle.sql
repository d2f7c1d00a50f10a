-- Settling a step whose outcome is unknown: `fence` blocks new attempts, the worker waits for the in-flight deadline
-- and runs the lookup, and `settle` records its verdict. An attempt's own report (`finish`) can arrive in between.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows. forward.sql describes the columns
-- `unproven`, `landing` and `found`.
--
-- tests/rescind/ledger/rules/settle.txt states the rules.

-- The row of a step that never began, such as one that was cancelled in the task queue. It has no origin, so a saga with
-- a pivot notes which run was making its steps. A reset can then tell that the failure is not its own.
create or replace function tombstone(saga_id text, effect_key text, place int[]) returns effect
language plpgsql as $$
declare
    become effect := blank_effect();
begin
    become.key := effect_key;
    become.saga := saga_id;
    become.seq := place;
    become.state := 'absent';
    become.fenced := true;
    become.facts := (select jsonb_build_object('run_id', owner) from saga where id = saga_id and pivots is not null);
    return become;
end $$;

-- Forbid new attempts of a step, and return what its lookup needs. A step without a row gets a tombstone, which rejects
-- a `begin` that arrives late. `Fenced` in _step_row.py describes the result. With `keeps_open`, a step whose attempts all
-- had no effect stays 'intended', because somebody has completed its activity and may have done its work.
create or replace function fence(saga_id text, caller_epoch int, effect_key text, place int[], options jsonb)
returns jsonb language plpgsql as $$
declare
    entered saga := enter_in_sync(saga_id, caller_epoch);
    was effect := find_effect(saga_id, effect_key);
    become effect := was;
begin
    if was.key is null then
        become := tombstone(saga_id, effect_key, place);
    else
        become.fenced := true;
        if was.state = 'intended' and was.unproven = '{}' and not options ? 'keeps_open' then
            become.state := 'absent';
        end if;
    end if;
    if become is distinct from was then
        perform store('fence', entered, entered, was, become);
    end if;
    return describe_step(become) || jsonb_build_object(
        -- After a reset, a workflow that does not know of an operator's waiver must not count the step as settled.
        'state', case when entered.epoch = 0 and has_residue(become) then 'stuck' else become.state end,
        -- The result of a step that has failed, such as the ID of a pending payment, is only for its compensation.
        'result', case when not is_failed(become) then become.result end,
        'is_pending', is_pending(entered, become), 'goes_forward', goes_forward(entered),
        'errors', array(select become.facts -> ('error_' || n) from unnest(become.unproven) as n),
        'goes_on', entered.state = 'open' and (become.state = 'intended' or goes_forward(entered)),
        'clock', extract(epoch from clock_timestamp()),
        'wait', case when become.unproven = '{}' then 0 else seconds_until(become.landing) end,
        'quiet', case when isfinite(become.landing) then extract(epoch from clock_timestamp() - become.landing) end);
end $$;

-- Record a lookup's verdict on a fenced step, and answer `settled` with the step's state. An outcome that was recorded
-- first wins. The answer is `wait`, and nothing is recorded, if the lookup came too early to prove its verdict. The
-- option `fenced_at` is the `clock` of the fence before the lookup. `Ledger.settle` describes the others.
create or replace function settle(
    saga_id text, caller_epoch int, effect_key text, verdict text, result_body jsonb, note text, options jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
    -- A request that landed between the lookup and this call is not covered by the lookup's answer.
    looked_at timestamptz := coalesce(to_timestamp((options ->> 'fenced_at')::float8), clock_timestamp());
begin
    if verdict not in ('applied', 'absent', 'in_doubt') then
        raise '"%" is not a valid verdict for settling an effect. Nothing was changed.', verdict
            using errcode = 'RS003';
    elsif not was.fenced then
        raise 'Effect % is not fenced, so it cannot be settled. Nothing was changed.', effect_key
            using errcode = 'RS003';
    -- A pending step past the pivot is already applied, but a later lookup can complete it or find it gone.
    elsif options ? 'ends_pending' and verdict <> 'in_doubt' and is_pending(entered, was) then
        if verdict = 'absent' and looked_at < was.landing then
            return jsonb_build_object('answer', 'wait', 'wait', seconds_until(was.landing));
        elsif not was.dirty then  -- otherwise a late attempt has had an effect of its own
            become := end_pending_step('settle', entered, was, verdict, result_body, options);
        end if;
        return jsonb_build_object('answer', 'settled', 'state', become.state);
    elsif was.state not in ('intended', 'in_doubt') then
        return jsonb_build_object('answer', 'settled', 'state', was.state);
    -- An attempt was still in flight at the time of the lookup, so 'absent' proves nothing. After an undo, neither does
    -- 'applied', because the lookup may have found the effect that was undone.
    elsif was.landing > looked_at and (verdict = 'absent' or (verdict = 'applied' and has_had_undo(was))) then
        return jsonb_build_object('answer', 'wait', 'wait', seconds_until(was.landing));
    end if;
    become.state := case verdict when 'absent' then cleared_state(was) else verdict end;
    become.result := coalesce(result_body, was.result);
    become.found := (verdict = 'applied' or (was.found and has_had_undo(was))) and was.unproven <> '{}';
    become.error := coalesce(note, was.error);
    become := with_found_fingerprint(become, options ->> 'fingerprint');
    become := with_facts(become, options -> 'facts');
    if become is distinct from was then
        perform store('settle', entered, entered, was, become);
    end if;
    return jsonb_build_object('answer', 'settled', 'state', become.state);
end $$;

-- Record that the effect's lookup has failed, and return the seconds for which it has kept failing. The fact
-- `lookup_outage` has three times, which all start again when the effect's state has changed:
--
--     last   The latest failure.
--     since  The start of the returned count. It also starts again after `gap` seconds without a failure.
--     first  The start of the sweeper's count. A gap does not move it, so that no series of waits can hide a stall.
create or replace function record_lookup_failure(saga_id text, effect_key text, gap float8) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := known_effect(saga_id, effect_key);
    failed_at timestamptz := clock_timestamp();
    outage jsonb := was.facts -> 'lookup_outage';
begin
    if outage ->> 'state' is distinct from was.state then
        outage := jsonb_build_object('state', was.state, 'first', failed_at, 'since', failed_at);
    elsif (outage ->> 'last')::timestamptz < failed_at - make_interval(secs => gap) then
        outage := outage || jsonb_build_object('since', failed_at);
    end if;
    perform store('record_facts', entered, entered, was,
        with_facts(was, jsonb_build_object('lookup_outage', outage || jsonb_build_object('last', failed_at))));
    return jsonb_build_object('seconds', extract(epoch from failed_at - (outage ->> 'since')::timestamptz)::float8);
end $$;
