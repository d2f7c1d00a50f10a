-- Forward holds: an operator does the work of a step past the pivot. The hold fences the step, the reconciliation settles
-- it, and its workflow then waits as for any failed step. The hold of an undo is in operators.sql and undo.sql.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows. A hold is the fact `hold`, which has
-- `who`, `until` and `is_forward`.
--
-- `resolve` (operators.sql) calls `hold_forward`. `begin` and `ask` apply `waits_for_holder`, and `store` ends the hold of
-- a step that succeeds. tests/rescind/ledger/rules/holds.txt states the rules.

-- Whether the step has a forward hold, even an expired one. The work may have been done without being confirmed yet.
create or replace function has_forward_hold(e effect) returns boolean language sql immutable as $$
    select coalesce(e.facts -> 'hold' ? 'is_forward', false)
$$;

-- The `Hold` of such a step, or null once its saga has moved on.
create or replace function describe_forward_hold(e effect) returns jsonb language plpgsql stable as $$
begin
    return (
        select e.facts -> 'hold' || jsonb_build_object('may_have_effect', e.state <> 'absent', 'in_flight_until',
            case when e.state = 'intended' or (e.state = 'in_doubt' and e.landing > now()) then greatest(e.landing, now()) end)
        from saga where id = e.saga and state = 'open' and e.state in ('intended', 'in_doubt', 'absent', 'applied'));
end $$;

-- Why the step cannot get a forward hold, or null. A hold makes a retrying step fail, so its workflow must be known to
-- wait for the operator then ('may_not_wait'). Otherwise a savepoint could catch the failure, and the workflow would
-- send the invoice while the operator charges the card.
create or replace function find_hold_obstacle(this saga, e effect) returns text language plpgsql stable as $$
begin
    return case
        when this.state <> 'open' or not goes_forward(this) then 'not_missing'
        when e.state = 'applied' and not is_failed(e) then 'succeeded'
        when e.key = any (this.pivots) then 'pivot'
        when is_missing_step(this, e) then null
        when e.state not in ('intended', 'in_doubt') then 'not_missing'
        when starts_with(e.tool, 'remote.') and (e.state = 'intended' or e.landing > now()) then 'remote'
        when e.facts ?| '{waits_on_failure,is_orphaned}' or has_forward_hold(e) or has_stopped(this) then null
        else 'may_not_wait' end;
end $$;

-- Whether `find_hold_obstacle` allows a hold. The first test spares a finished step the query.
create or replace function can_hold_forward(e effect) returns boolean language plpgsql stable as $$
begin
    if e.state in ('undone', 'resolved') or (e.state = 'applied' and not is_failed(e)) then
        return false;
    end if;
    return (select find_hold_obstacle(s, e) is null from saga as s where id = e.saga);
end $$;

-- Whether a reset must wait at this step for the operator who holds it. An expired hold still counts, because the work
-- may have been done. It ends only if the saga is unfinished, or was resumed after the hold expired: that reset is a
-- new decision.
create or replace function waits_for_holder(this saga, e effect) returns boolean language plpgsql stable as $$
begin
    return has_forward_hold(e) and (current_hold(e) is not null or not (has_stopped(this) or exists (
        select from journal where saga = this.id and event = 'resume' and at > (e.facts #>> '{hold,until}')::timestamptz)));
end $$;

-- Apply the step's forward hold to a request that is about to be stored. The request outlasts the hold by at least a
-- day, so that the alert about an expired hold precedes any fallback.
create or replace function with_hold_deadline(request gate, e effect) returns gate language plpgsql stable as $$
begin
    if has_forward_hold(e) and request.state = 'waiting' then
        request.until := greatest(
            request.until, (e.facts #>> '{hold,until}')::timestamptz + make_interval(secs => greatest(request.lasts, 86400)));
    end if;
    return request;
end $$;

-- Start, extend or (with 0 `seconds`) end a forward hold. Either way, the wait for a decision starts again.
create or replace function hold_forward(entered saga, caller_epoch int, was effect, who text, seconds float8, detail jsonb)
returns jsonb language plpgsql as $$
declare
    this saga;
    become effect := was;
    obstacle text := case when seconds > 0 then find_hold_obstacle(entered, was) end;
    old_request gate := (select g from gate as g where key = was.key and state = 'waiting' and is_failed(was));
    request gate := old_request;
begin
    -- A repair restores the hold, but not the facts and the request that had allowed it.
    if caller_epoch = -1 and obstacle in ('not_missing', 'may_not_wait') and entered.state = 'open'
        and not was_replaced(was, '')
    then
        obstacle := null;
    end if;
    if obstacle is not null or (seconds > 0 and current_hold(was) ->> 'who' <> who) then
        return rejection('not_fitting', 'effect', was.state)
            || jsonb_build_object('hold', current_hold(was), 'hold_obstacle', obstacle);
    end if;
    become.fenced := true;
    become.facts := was.facts - 'hold' - 'was_with_operator';
    if seconds > 0 then
        become := with_facts(become, jsonb_build_object('was_with_operator', true,
            'hold', jsonb_build_object('who', who, 'until', in_seconds(seconds), 'is_forward', true)));
    end if;
    this := store('resolve', entered, entered, was, become, detail || jsonb_build_object('until', become.facts #> '{hold,until}'));
    if request.key is not null then
        request.until := in_seconds(request.lasts);
        perform store_approval('ask', this, this, old_request, request);
    end if;
    if was.state = 'intended' and caller_epoch is distinct from -1 then  -- it is absent if every attempt was refused
        become.state := fence(this.id, caller_epoch, was.key, was.seq, '{}') ->> 'state';
    end if;
    return jsonb_build_object('answer', 'resolved', 'state', become.state);
end $$;
