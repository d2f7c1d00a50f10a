-- Unresolved effects, the operators' decisions on them, and the identity of those who decide.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows. ledger/_operator_calls.py describes
-- the calls and their results.
--
-- tests/rescind/ledger/rules/operators.txt states the rules.

-- The last journal entry before number `below` that changed a column of the effect.
create or replace function find_change(e effect, changed_column text, below bigint default null) returns journal
language sql stable as $$
    select * from journal
    where saga = e.saga and n < coalesce(below, n + 1) and body ->> 'key' = e.key and body -> 'effect' ? changed_column
    order by n desc limit 1
$$;

-- The steps that operators see as stuck or in doubt. They include those whose retry is in progress, because an attempt
-- can hang for minutes and then fail again.
create or replace function list_unresolved_steps() returns table (saga text, key text, tool text, state text)
language sql stable as $$
    select saga, key, tool, state from effect where stage = 'unresolved'
    union all
    select e.saga, e.key, e.tool, r.listed_state
    from retried_undo as r, lateral (select * from effect where key = r.key offset 0) as e
$$;

-- A saga and its steps that need an operator, as an `OpenSaga` with `OpenEffect`s. The query `found` selects five kinds:
--
--     Kind          Steps                                                            Listed in
--     unresolved    stuck or in doubt                                                `effects`, newest first
--     retried       being retried, if `options` asks for them                        the same
--     has_failed    failed past the pivot, or waiting before the undo                the same
--     is_closed     disputed or unrepeated, if `options` asks for them               `effects`, after the others
--     is_unsettled  still 'intended' past the pivot, and orphaned or held            `unsettled`, oldest first
--
-- Each column of `found` becomes a member of the result, which clients read by name. A function call without `as` gives
-- its column the function's name. An effect's `cause` is an `UnresolvedReason`.
create or replace function describe_open_effects(saga_id text, row_limit int, options jsonb) returns jsonb
language sql stable as $$
    -- For each effect that the journal shows becoming stuck or in doubt: the time of the first such entry, and the
    -- outcome, verdict and state of the latest. `(array_agg(x order by n desc))[1]` is the latest `x`, even a null.
    with escalated as (
        select body ->> 'key' as key, min(at) as since, (array_agg(body ->> 'outcome' order by n desc))[1] as outcome,
            (array_agg(body ->> 'verdict' order by n desc))[1] as verdict,
            (array_agg(body -> 'effect' ->> 'state' order by n desc))[1] as state
        from journal
        where saga = saga_id and body -> 'effect' ->> 'state' in ('stuck', 'in_doubt')
        group by body ->> 'key'
    ), found as (
        select e.key, e.seq, e.tool, e.version, e.request, e.before, e.result, e.undo_try,
            -- A closed step shows the state to which a new decision returns it.
            case when has_failed then e.state when is_unrepeated(e) then 'stuck'
                 else coalesce(retried.listed_state, escalated.state, 'in_doubt') end as state,
            retried.key is not null as is_being_retried,
            (select until from gate where has_failed and key = e.key and state = 'waiting' and until > now()) as waits_until,
            has_failed, is_pending(s, e), e.state = 'intended' as is_unsettled,
            is_missing or (e.state in ('in_doubt', 'intended') and goes_forward(s)) as goes_forward,
            coalesce(e.facts ? 'waits_for_pivot', false) and (standing_pivot(s)).key is not null as waits_for_pivot,
            origin_of(e) as origin, can_hold_forward(e),
            has_forward_hold(e) and current_hold(e) is null as has_expired_hold,
            case when is_closed then e.restoration ->> 'detail' else e.error end as error,
            is_disputed(e) is true as is_disputed, is_unrepeated(e), is_closed, current_hold(e) as hold,
            coalesce(e.facts ? 'is_confirmed', false) and not is_unrepeated(e) as is_confirmed,
            coalesce(e.facts ? 'unknown_undo', false) as has_unknown_undo,
            awaits_decision(e) as is_reopened, case when awaits_decision(e) then (
                select body ? 'is_handed_over' from journal where saga = e.saga and n = find_reopening(e))
                else false end as is_handed_over,
            coalesce(e.facts -> 'result_fields', '[]') as result_fields,
            e.conflict_saga, is_conflict_cleared(e)
                or (coalesce(e.facts ? 'waits_for_pivot', false) and (standing_pivot(s)).key is null) as is_conflict_cleared,
            case when is_closed then 0 else e.undo_try - coalesce(e.undo_unmade, 0) end as undo_tries,  -- once reopened
            case when has_failed or e.state in ('intended', 'undone') then (find_change(e, 'state')).at
                 else escalated.since end as since,
            is_committed_duplicate(s, e) as is_committed_duplicate,
            -- The first cause that fits wins. 'reopened' is a step that the reopening itself left stuck as 'final'
            -- (`store_reopened`), or that was escalated again while it awaits the next decision.
            case when coalesce(retried.listed_state, e.state) in ('in_doubt', 'intended') then 'in_doubt'
                 when has_failed or is_unrepeated(e) then 'final'  -- no release retries that on a schedule
                 when is_disputed(e) then 'disputed'
                 when is_committed_duplicate(s, e) then 'untried'
                 when escalated.outcome = 'final' and escalated.verdict = 'reopen' then 'reopened'
                 when awaits_decision(e) and escalated.verdict is distinct from 'reopen' then 'reopened'
                 when escalated.outcome in ('conflict', 'final') then escalated.outcome
                 when e.undo_try > 0 or escalated.outcome in ('no_worker', 'failed') then 'failed'
                 else 'untried' end as cause
        from effect as e left join escalated using (key) left join retried_undo as retried using (key)
            join saga as s on s.id = e.saga,
            is_missing_step(s, e) as is_missing, lateral (
                select e.state in ('resolved', 'undone') as is_closed, is_missing or waits_before_undo(s, e) as has_failed) as kind
        where e.saga = saga_id and (e.state in ('stuck', 'in_doubt') or has_failed
            or (options ? 'with_retried' and retried.key is not null)
            or (options ? 'with_disputed' and is_disputed(e)) or (options ? 'with_unrepeated' and is_unrepeated(e))
            or (e.state = 'intended' and (e.facts ? 'is_orphaned' or has_forward_hold(e)) and goes_forward(s)))
    )
    select jsonb_build_object(
        'id', s.id, 'state', s.state, 'epoch', s.epoch, 'owner', s.owner, 'min_version', coalesce(s.min_version, 0),
        'error', coalesce(s.report ->> 'error', failure ->> 'message'),
        'failed_at', coalesce(s.report ->> 'failed_at', failure ->> 'step'), 'is_rolling_back', is_rolling_back,
        'pivot', pivot_step(s), 'has_stopped', has_stopped(s),
        'unsettled', array(select to_jsonb(f) from found as f where is_unsettled order by seq limit row_limit),
        'total', (select count(*) from found where not is_unsettled),
        'effects', (
            select coalesce(jsonb_agg(f order by f.is_closed, f.seq desc, f.key desc), '[]')
            from (
                select * from found where not is_unsettled
                order by is_closed, seq desc, key desc limit row_limit) as f))
    from saga as s, lateral (select rollback_position(s) is not null as is_rolling_back offset 0) as progress,
        lateral (  -- a rollback stores its report last
            select case when is_rolling_back and s.report is null and s.undo_reason ->> 'kind' = 'failed'
                then s.undo_reason end as failure) as reason
    where s.id = saga_id
$$;

create or replace function open_effects(saga_id text, row_limit int, options jsonb) returns jsonb
language sql stable as $$
    select admit_writer(saga_id, null);  -- the caller acts on the result
    select jsonb_build_object('saga', describe_open_effects(saga_id, row_limit, options))
$$;

-- What operators see of a saga. Unlike `open_effects`, this always includes the retried, disputed and unrepeated steps.
create or replace function describe_case(saga_id text, row_limit int) returns jsonb language sql stable as $$
    select describe_open_effects(saga_id, row_limit, '{"with_retried": true, "with_disputed": true, "with_unrepeated": true}')
$$;

-- The saga of each step that is closed and still awaits a decision, because it is disputed or unrepeated.
create or replace function list_closed_cases() returns setof text language sql stable as $$
    select saga from effect where stage = 'residue' and facts ? 'is_disputed'
    union all
    select saga from effect where key = any (array(select key from unrepeated_undo)) and is_unrepeated(effect)
$$;

-- Sagas with unresolved, disputed or unrepeated effects, in one namespace or all, oldest first.
create or replace function desk(prefix text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(describe_case(id, row_limit) order by started), '[]'))
    from (
        select s.id, s.started
        from (
            select saga from list_unresolved_steps() where starts_with(saga, prefix)
            union
            select saga from list_closed_cases() as saga where starts_with(saga, prefix)
            union
            select saga from list_steps_before_undo(prefix)
            union
            select id from saga as s
            where state in ('open', 'sealed', 'unwinding') and pivots is not null and starts_with(id, prefix)
              and exists (select from effect as e where e.saga = s.id and is_missing_step(s, e))) as e
        cross join lateral (select id, started from saga where id = e.saga offset 0) as s
        order by s.started
        limit row_limit
    ) as open_sagas
$$;

-- The effect's state after a decision, or null if the decision does not fit.
create or replace function decided_state(e effect, verdict text) returns text language sql stable as $$
    select case
        when verdict in ('retry', 'confirm') and current_hold(e) is not null and not has_forward_hold(e) then null
        when verdict = 'retry' and e.state = 'stuck' then 'applied'
        when verdict in ('retry', 'hold') and e.state = 'in_doubt' then 'in_doubt'  -- until it is looked up again
        when verdict in ('done', 'waive') and e.state in ('stuck', 'in_doubt') then 'resolved'
        when verdict = 'confirm' and (e.state = 'in_doubt' or (e.state = 'stuck' and e.facts ? 'is_confirmed')) then 'applied'
        when verdict = 'absent' and e.state = 'in_doubt' then cleared_state(e)
        -- A step that awaits its first attempt cannot be held. As a stuck step, it would be retried ahead of its turn.
        when verdict = 'hold' and (e.state in ('stuck', 'undoing') or (e.state = 'applied' and e.undo_try > 0)) then 'stuck'
    end
$$;

-- Whether a decision ID (`word`) is already recorded. A resend after a lost response returns the current state.
create or replace function is_decision_recorded(saga_id text, effect_key text, word text) returns boolean
language sql stable as $$
    select exists (
        select from journal
        where saga = saga_id and event = 'resolve' and body ->> 'key' = effect_key and body ->> 'word' = word)
$$;

-- The effect as it was before the decision that closed it, with a fresh set of attempts, or null if no decision did.
create or replace function reopened_effect(e effect) returns effect language plpgsql stable as $$
declare
    decision journal := find_change(e, 'state');
    earlier_state text := (find_change(e, 'state', decision.n)).body #>> '{effect,state}';
begin
    if e.state not in ('resolved', 'absent', 'undone') or decision.event is distinct from 'resolve' then
        return null;
    elsif earlier_state = 'stuck' then
        e.restoration := null;
    elsif e.state = 'resolved' then  -- the decision has replaced the record of any undo before the doubt
        e.restoration := nullif((find_change(e, 'restoration', decision.n)).body #> '{effect,restoration}', 'null');
    end if;
    e.state := earlier_state;
    e.undo_unmade := e.undo_try;
    e.dirty := e.dirty or decision.body -> 'effect' ? 'dirty';
    e.facts := e.facts - 'is_disputed' - 'is_declared_absent';
    return with_facts(e, jsonb_strip_nulls(jsonb_build_object('was_with_operator', true,
        'other_results', (find_change(e, 'facts', decision.n)).body #> '{effect,facts,other_results}')));
end $$;

-- Whether the step was closed by an operator's `absent`. A late attempt may have applied it again since that decision.
create or replace function is_declared_absent(e effect) returns boolean language sql stable as $$
    select case when e.state in ('absent', 'undone') and e.facts ? 'is_declared_absent'
        then (find_change(e, 'state')).event is not distinct from 'resolve' else false end
$$;

-- An unrepeated undo as a stuck step whose compensation is due. If the next call does not return either, it
-- becomes an unrepeated undo again.
create or replace function reopened_undo(e effect) returns effect language plpgsql immutable as $$
begin
    e.state := 'stuck';
    e.restoration := null;
    e.undo_unmade := e.undo_try;
    e.facts := e.facts - 'is_unrepeated' - 'was_with_operator' - 'is_declared_absent';
    return with_facts(e, '{"is_repeat_requested": true}');
end $$;

-- Store a `reopened_effect` or a `reopened_undo`. Other sagas may have run since the step's locks were released, so an
-- undo that was attempted is journaled as 'final' or 'conflict', which no schedule retries. In a committed saga, the
-- step becomes a partial undo. It is no part of the commit if it was closed before the seal.
create or replace function store_reopened(entered saga, was effect, become effect, detail jsonb) returns saga
language plpgsql as $$
declare
    this saga := entered;
    decision journal := find_change(was, 'state');
    outcome text := (find_change(was, 'state', decision.n)).body ->> 'outcome';
begin
    if this.state in ('sealed', 'committed') then
        this.part := this.part || was.key;
        become := with_facts(become, '{"undo_requested": true}');
        if not exists (
            select from journal where saga = this.id and n < decision.n and body #>> '{saga,state}' in ('sealed', 'committed')
        ) then
            become := with_facts(become, jsonb_build_object('late_since', this.n));
        end if;
    end if;
    delete from unrepeated_undo where key = was.key and (become.facts ? 'is_unrepeated') is not true;
    return store('resolve', entered, this, was, become, detail || jsonb_build_object('verdict', 'reopen', 'outcome',
        case when outcome = 'conflict' then outcome when outcome is not null or was.undo_try > 0 then 'final' end));
end $$;

-- Record an operator's decision about a step, and answer `resolved`, `wait` or a rejection. The `verdict` is one of
-- these:
--
--     retry    Attempt the undo of a stuck step again, or look up a step in doubt again.
--     done     The operator has undone the effect manually.
--     waive    The effect stays in place.
--     confirm  The step has taken effect, with the result `result_body`.
--     absent   The step has had no effect.
--     hold     No attempt may start for the `seconds` in `options`, of which 0 ends a hold.
--     reopen   Withdraw the decision that closed the step.
--
-- `word` is the decision's ID, `seen` is what the lookup found at the time (`LookupFinding`), and `author` has the
-- journal fields of the operator. `options` can also have the `fingerprint` of a confirmed result. With `corrects`, a
-- disputed effect or an unrepeated undo is reopened first. A `caller_epoch` of -1 means that a repair is restoring a
-- decision which the ledger had accepted before a failover, so some checks are relaxed.
create or replace function resolve(
    saga_id text, caller_epoch int, effect_key text, verdict text, who text, note text, result_body jsonb,
    word text, seen jsonb, author jsonb, options jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    stored effect := known_effect(saga_id, effect_key);
    -- `was` is the row to which the decision applies. That is `stored`, unless the step must be reopened first. It is
    -- then the reopened row, which is not stored yet, or null if no decision had closed the step.
    was effect := case
        when options ? 'corrects' and is_unrepeated(stored) then reopened_undo(stored)
        when verdict = 'reopen' or (options ? 'corrects' and is_disputed(stored)) then reopened_effect(stored)
        else stored end;
    become effect;
    hold jsonb := current_hold(was);
    hold_seconds float8 := options ->> 'seconds';  -- null without that option, so that neither `> 0` nor `= 0` holds
    lookup_disagrees boolean := coalesce((seen ->> 'disagrees')::boolean, false);
    detail jsonb := author || jsonb_build_object('verdict', verdict, 'note', note, 'word', word, 'seen', seen);
begin
    -- 1. A resent decision, a reopening and a forward hold each end here.
    if word is not null and is_decision_recorded(saga_id, effect_key, word) then
        return jsonb_build_object('answer', 'resolved', 'state', stored.state);
    elsif verdict = 'reopen' and was.key is not null then
        -- The claim of `rescind undo` has no decision ID, and neither has a repair that restores that claim.
        perform store_reopened(entered, stored, was,
            detail || jsonb_build_object('is_for_undo', nullif(word is null and is_disputed(stored), false)));
        return jsonb_build_object('answer', 'resolved', 'state', was.state);
    elsif verdict = 'hold' and goes_forward(entered) and was.undo_try = 0 and was.state <> 'stuck'
        and (hold_seconds > 0 or has_forward_hold(was))
    then
        return hold_forward(entered, caller_epoch, was, who, hold_seconds, detail);
    end if;

    -- 2. Choose the new state. Null means that the decision does not fit.
    become := was;
    become.state := case
        when verdict = 'confirm' and is_missing_step(entered, was) then 'applied'
        -- A repair restores the confirmation, but not the sweep that had found the saga unfinished.
        when verdict = 'confirm' and caller_epoch = -1 and goes_forward(entered)
            and (was.state = 'absent' or has_forward_hold(was) or (was.state = 'applied' and is_failed(was))) then 'applied'
        -- The saga's direction depends on what has happened, so only `confirm` and `absent` can close such a step.
        when verdict in ('done', 'waive') and was.state = 'in_doubt' and goes_forward(entered) then null
        -- A savepoint undid the step. While its compensation ran again, the workflow's commit would be refused.
        when verdict = 'retry' and is_unrepeated(stored) and entered.state = 'open' then null
        else decided_state(was, verdict) end;
    if was.state = stored.state and is_committed_duplicate(entered, was) and verdict <> 'hold' then
        -- The decision concerns only the second effect. After `done` or `waive` the step is applied again, and no other
        -- verdict fits. Only `done` forgets the second result: subtracting '' removes nothing.
        become.state := case when verdict in ('done', 'waive') then 'applied' end;
        become.facts := was.facts - 'late_attempt' - case verdict when 'done' then 'other_results' else '' end;
        become.dirty := was.dirty and verdict = 'waive';
        become.error := case verdict when 'waive' then who || ' kept what a late attempt added to this step' end;
    end if;

    -- 3. Reject a decision that does not fit, a hold on a step that another operator holds, and the end of a hold that
    -- does not exist. An `absent` must wait while an attempt is in flight. Nothing has been written so far.
    if become.state is null or (hold_seconds > 0 and hold ->> 'who' <> who) or (hold_seconds = 0 and hold is null) then
        return rejection('not_fitting', 'effect', stored.state) || jsonb_build_object('hold', hold);
    elsif verdict = 'absent' and was.landing > clock_timestamp() and caller_epoch is distinct from -1 then
        return jsonb_build_object('answer', 'wait', 'wait', seconds_until(was.landing));
    elsif was.state <> stored.state then  -- `corrects` has reopened the step, which gets a journal entry of its own
        entered := store_reopened(entered, stored, was, author - 'proof');
        was := known_effect(saga_id, effect_key);
        become.facts := was.facts;
    end if;

    -- 4. Record what the verdict implies.
    become.fenced := true;
    if not (has_forward_hold(was) and verdict in ('absent', 'retry')) then  -- the holder has yet to do the work
        become.facts := become.facts - 'hold';
    end if;
    if verdict = 'hold' and hold_seconds > 0 then
        become := with_facts(become, jsonb_build_object(
            'hold', jsonb_build_object('who', who, 'until', in_seconds(hold_seconds)), 'was_with_operator', true));
        detail := detail || jsonb_build_object('until', become.facts #> '{hold,until}');
        if become.state <> was.state then  -- the undo continues with the other steps
            -- The holder takes over the retries, so an effect that was seen and then disappears is their work.
            -- A repair would restore a missing member from the history, so it is kept as a null.
            become := with_facts(become, '{"was_seen_last": null}');
            become.error := coalesce(was.error, 'a hold stopped its undo');
            detail := detail || '{"outcome": "failed"}';
        end if;
    elsif verdict = 'confirm' then
        become.result := coalesce(result_body, was.result);
        become.fingerprint := null;
        become.facts := become.facts - case when result_body is null then '' else 'found_id' end;
        become := with_found_fingerprint(become, options ->> 'fingerprint');
        become.fingerprint := coalesce(become.fingerprint, case when result_body is null then was.fingerprint end);
        perform request_effect_id(was, become) where caller_epoch = -1;
        become.found := was.unproven <> '{}';
        become.error := case when not goes_forward(entered) then was.error end;
        -- A confirmation names a new effect, so what is known of earlier compensations is dropped. The exception is a
        -- repeated one without a result, which concerns the effect for which the compensation may have returned.
        become.facts := become.facts - 'was_with_operator' - 'has_failed' - 'is_pending'
            - case when was.state = 'stuck' and result_body is null then '{}' else undo_call_facts() end;
        become := with_facts(become, '{"is_confirmed": true}');
        if lookup_disagrees and goes_forward(entered) and was.state <> 'stuck' then
            -- This is no dispute, because manual work lacks the key by which a lookup searches.
            become := with_facts(become, '{"is_contradicted": true}');
        end if;
    elsif verdict = 'retry' and become.facts ? 'unknown_undo' and options -> 'is_bulk' is null then
        -- An operator who names the step vouches that that call did nothing.
        become := with_facts(become,
            jsonb_build_object('unknown_undo', (become.facts -> 'unknown_undo') || '{"is_retry_allowed": true}'));
    elsif verdict = 'absent' then
        become := with_facts(become, '{"is_declared_absent": true}');
    elsif become.state = 'resolved' then
        become.dirty := false;
        become.facts := become.facts - 'other_results' - 'is_disputed';
        become := with_facts(become,
            case when lookup_disagrees then '{"is_disputed": true, "was_seen_last": true}'::jsonb end);
        -- A manual undo counts as residue if the lookup still finds the effect.
        become.restoration := jsonb_build_object(
            'grade', case when verdict = 'done' and not lookup_disagrees then 'equivalent' else 'residue' end,
            'detail', concat_ws('; ',
                concat_ws(': ', case verdict when 'done' then 'undone manually by ' else 'left in place by ' end || who, note),
                case when lookup_disagrees then 'but ' || (seen ->> 'words') end));
    end if;
    perform store('resolve', entered, entered, was, become, detail);
    if verdict = 'confirm' and is_failed(was) then
        perform close_request(saga_id, effect_key, 'used');
    end if;
    return jsonb_build_object('answer', 'resolved', 'state', become.state);
end $$;

-- Why an open saga's effects cannot be kept now, or null. `tools` are those that the operator may decide about, or
-- null for all.
create or replace function find_keep_obstacle(this saga, tools text[]) returns text language sql stable as $$
    select case
        when this.state <> 'open' then 'not_open'
        when not coalesce(bool_or(state <> 'intended' or unproven <> '{}'), false) then 'no_effects'
        when bool_or(state = 'undoing') then 'undoing'
        when not bool_and(tool = any (tools)) then 'new_tool'
    end
    from effect where saga = this.id and state in ('intended', 'applied', 'undoing', 'stuck', 'in_doubt')
$$;

-- Waive all outstanding effects of an open saga, and close it. The new epoch stops its workflows at their next
-- write. A repeated call changes nothing.
create or replace function keep(saga_id text, caller_epoch int, tools text[], note text, author jsonb) returns jsonb
language plpgsql as $$
declare
    entered saga := case caller_epoch when -1 then enter(saga_id, -1) else enter_in_sync(saga_id, null) end;
    this saga := entered;
    obstacle text := find_keep_obstacle(entered, tools);
    is_repeat boolean := exists (select from effect as e where e.saga = saga_id and is_kept(e));
    was effect;
    become effect;
begin
    if is_repeat or obstacle is not null then
        return jsonb_build_object(
            'state', this.state, 'is_repeat', is_repeat, 'obstacle', case when not is_repeat then obstacle end);
    end if;
    this.epoch := this.epoch + 1;
    this.owner := 'rescind keep';
    this := store('keep', entered, this, null, null,
        author || jsonb_build_object('note', note, 'was_unfinished', nullif(has_stopped(entered), false)));
    for was in
        select * from effect
        where saga = saga_id and state in ('intended', 'applied', 'stuck', 'in_doubt') order by seq, key
    loop
        become := was;
        become.fenced := true;
        if was.state = 'intended' and was.unproven = '{}' then
            become.state := 'absent';
        else
            become := with_facts(become, '{"is_kept": true}');
            become.state := 'resolved';
            become.dirty := false;
            become.restoration := jsonb_build_object('grade', 'residue', 'detail', concat_ws('; ',
                'left in place by ' || (author ->> 'who') || ': ' || note,
                case when was.state in ('intended', 'in_doubt') then 'its outcome was unknown' end,
                case when was.dirty then 'it took effect twice' end,
                case when was.undo_try > 0 then 'an undo had been attempted' end));
        end if;
        this := store('keep', this, this, was, become);
    end loop;
    entered := this;
    this.state := 'unwinding';  -- nothing is outstanding, so the saga closes
    this := store('keep', entered, this, null, null);
    return jsonb_build_object('state', this.state, 'is_repeat', false, 'obstacle', null);
end $$;

-- Escalate a step whose settle or undo activity no worker has started. An unsettled step may have run.
create or replace function escalate_step(saga_id text, caller_epoch int, effect_key text, place int[], why text)
returns jsonb language plpgsql as $$
declare
    fenced_state text := fence(saga_id, caller_epoch, effect_key, place, '{}') ->> 'state';
    entered saga := enter(saga_id, caller_epoch);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
begin
    if fenced_state in ('absent', 'undone', 'resolved') or (was.state = 'applied' and goes_forward(entered)) then
        return jsonb_build_object('state', was.state);
    elsif is_no_op(was) then
        become := undone_no_op(was);
    else
        become.state := case when was.state in ('intended', 'in_doubt') then 'in_doubt' else 'stuck' end;
        become.error := why;
    end if;
    if become is distinct from was then
        perform store(case become.state when 'stuck' then 'give_up' when 'undone' then 'unwind' else 'settle' end,
            entered, entered, was, become, '{"outcome": "no_worker"}');
    end if;
    return jsonb_build_object('state', become.state);
end $$;

-- Verified identity ---------------------------------------------------------------------------------------------------

-- Workers verify proofs. The ledger stores them, and reports which namespaces need them.

-- A row outlasts its workers, so stopping them does not lift the requirement. Replacing them with workers that have no
-- policy does.
create or replace function renew_verification(namespace_id text, has_policy boolean) returns void
language plpgsql as $$
begin
    if not has_policy then
        delete from verified_namespace where namespace = namespace_id and renewed_at < now() - interval '10 seconds';
    elsif not exists (
        select from verified_namespace where namespace = namespace_id and renewed_at > now() - interval '3 seconds'
    ) then
        insert into verified_namespace values (namespace_id) on conflict (namespace) do update set renewed_at = now();
    end if;
end $$;

create or replace function requires_proof(namespace_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('required', exists (select from verified_namespace where namespace = namespace_id))
$$;

-- The author of the decision that consumed a proof.
create or replace function find_proof(saga_id text, proof_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('identity', (
        select jsonb_build_object(
            'name', body -> 'who', 'method', body -> 'identity', 'proof', body -> 'proof', 'policy', body -> 'policy')
        from journal where saga = saga_id and body -> 'proof' ->> 'id' = proof_id order by n limit 1))
$$;
