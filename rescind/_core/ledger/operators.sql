-- Unresolved effects, the operators' decisions on them, and the identity of those who decide.

-- A saga's unresolved effects, newest first, each with its cause and the time it became unresolved.
create or replace function describe_unresolved(saga_id text, row_limit int) returns jsonb language sql stable as $$
    with escalated as (  -- the journal entries that escalated an effect to an operator
        select body ->> 'key' as key, min(at) as since, (array_agg(body ->> 'outcome' order by n desc))[1] as outcome
        from journal
        where saga = saga_id and body -> 'effect' ->> 'state' in ('stuck', 'in_doubt')
        group by body ->> 'key'
    ), found as (
        select e.key, e.seq, e.tool, e.version, e.request, e.before, e.result, e.state, e.error, e.undo_try, e.origin,
            e.conflict_saga, is_conflict_cleared(e) as is_conflict_cleared,
            e.undo_try - coalesce(e.undo_unmade, 0) as undo_tries, escalated.since,
            is_committed_duplicate(s, e) as is_committed_duplicate,
            case when e.state = 'in_doubt' then 'in_doubt'
                 when is_committed_duplicate(s, e) then 'untried'
                 when escalated.outcome in ('conflict', 'final') then escalated.outcome
                 when e.undo_try > 0 or escalated.outcome in ('no_worker', 'failed') then 'failed'
                 else 'untried' end as how
        from effect as e join escalated using (key) join saga as s on s.id = e.saga
        where e.saga = saga_id and e.state in ('stuck', 'in_doubt')
    )
    select jsonb_build_object(
        'id', s.id, 'state', s.state, 'epoch', s.epoch, 'owner', s.owner, 'min_version', coalesce(s.min_version, 0),
        'error', s.report ->> 'error', 'failed_at', s.report ->> 'failed_at',
        'total', (select count(*) from found),
        'effects', (
            select coalesce(jsonb_agg(f order by f.seq desc, f.key desc), '[]')
            from (
                select *, case how when 'final' then 'conflict' else how end as why  -- for workers of version 3
                from found order by seq desc, key desc limit row_limit) as f))
    from saga as s where s.id = saga_id
$$;

create or replace function open_effects(saga_id text, row_limit int, options jsonb) returns jsonb
language sql stable as $$
    select admit_writer(saga_id, null);  -- the caller acts on the result
    select jsonb_build_object('saga', describe_unresolved(saga_id, row_limit))
$$;

-- Sagas with unresolved effects, in one namespace or all, oldest first.
create or replace function desk(prefix text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', coalesce(jsonb_agg(describe_unresolved(id, row_limit) order by started), '[]'))
    from (
        select s.id, s.started
        from (select distinct saga from effect
              where state in ('stuck', 'in_doubt') and starts_with(saga, prefix)) as e
        join saga as s on s.id = e.saga
        order by s.started
        limit row_limit
    ) as open_sagas
$$;

create or replace function resolved_state(state text, verdict text) returns text language sql immutable as $$
    select case
        when verdict = 'retry' and state = 'stuck' then 'applied'
        when verdict = 'retry' and state = 'in_doubt' then 'in_doubt'  -- until it is looked up again
        when verdict in ('done', 'waive') and state in ('stuck', 'in_doubt') then 'resolved'
        when verdict = 'confirm' and state = 'in_doubt' then 'applied'
        when verdict = 'absent' and state = 'in_doubt' then 'absent'
    end
$$;

-- Whether a decision ID (`word`) is already recorded. A resend after a lost response returns the current state.
create or replace function is_decision_recorded(saga_id text, effect_key text, word text) returns boolean
language sql stable as $$
    select exists (
        select from journal
        where saga = saga_id and event = 'resolve' and body ->> 'key' = effect_key and body ->> 'word' = word)
$$;

create or replace function resolve(
    saga_id text, caller_epoch int, effect_key text, verdict text, who text, note text, result_body jsonb,
    word text, seen jsonb, author jsonb
) returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
    disagrees boolean := coalesce((seen ->> 'disagrees')::boolean, false);
begin
    if word is not null and is_decision_recorded(saga_id, effect_key, word) then
        return jsonb_build_object('answer', 'resolved', 'state', was.state);
    end if;
    become.state := resolved_state(was.state, verdict);
    if is_committed_duplicate(entered, was) then  -- the decision concerns only the second effect
        become.state := case when verdict in ('done', 'waive') then 'applied' end;
        become.facts := was.facts - 'late_attempt' - case verdict when 'done' then 'other_results' else '' end;
        become.dirty := was.dirty and verdict = 'waive';
        become.error := case verdict when 'waive' then who || ' kept what a late attempt added to this step' end;
    end if;
    if become.state is null then
        return rejection('not_fitting', 'effect', was.state);
    elsif verdict = 'absent' and was.landing > clock_timestamp() then
        return jsonb_build_object('answer', 'wait', 'wait', seconds_until(was.landing));
    end if;
    become.fenced := true;
    if verdict = 'confirm' then
        become.result := coalesce(result_body, was.result);
        become.found := was.unproven <> '{}';
        become.facts := become.facts - 'undo';
        become := with_facts(become, '{"is_confirmed": true}');
    elsif become.state = 'resolved' then
        become.dirty := false;
        become.facts := was.facts - 'other_results';
        -- A manual undo counts as residue if the lookup still finds the effect.
        become.restoration := jsonb_build_object(
            'grade', case when verdict = 'done' and not disagrees then 'equivalent' else 'residue' end,
            'detail', concat_ws('; ',
                concat_ws(': ', case verdict when 'done' then 'undone manually by ' else 'left in place by ' end || who, note),
                case when disagrees then 'but ' || (seen ->> 'words') end));
    end if;
    perform store('resolve', entered, entered, was, become,
        author || jsonb_build_object('verdict', verdict, 'note', note, 'word', word, 'seen', seen));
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

-- Waive all outstanding effects of an open saga, and close it. The new epoch stops its workflows, on workers of every
-- version, at their next write. A repeated call changes nothing.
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
    this := store('keep', entered, this, null, null, author || jsonb_build_object('note', note));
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
    if fenced_state in ('absent', 'undone', 'resolved') then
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
