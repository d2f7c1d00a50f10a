-- What `rescind resume` reads and records. The rules for the steps that it then repeats are in repeats.sql.
-- tests/rescind/ledger/rules/resume.txt states the rules.

-- What a step from the pivot on means for continuing its saga. The first condition that holds decides. `request` is the
-- step's row in `gate`, or null. `Progress` in _forward_sagas.py lists the values.
create or replace function step_progress(e effect, request gate) returns text language sql stable as $$
    select case
        when current_hold(e) is not null then 'held'
        when e.state in ('intended', 'undoing') then 'running'
        when e.state in ('in_doubt', 'stuck') then e.state
        when e.state = 'applied' and is_failed(e) then 'pending'
        when e.state <> 'absent' then 'done'
        when request.state = 'granted' and is_failed(e) then 'called_again'
        -- A reset asks about an earlier run's failure only if that run had gone on after it.
        when request.run <> calling_run(e) and exists (
            select from effect where saga = e.saga and seq > e.seq and state = 'applied') then 'replaced'
        when request.state is distinct from 'waiting' and was_replaced(e, '') then 'replaced'
        when e.facts ? 'was_with_operator' then 'was_held'
        when request.state = 'rejected' then 'rejected'
        else 'failed' end
$$;

-- The steps from the pivot on of a saga that goes forward, oldest first, by default those of all tools. In any other
-- open saga, they begin with the first step that has waited after its failure.
create or replace function forward_steps(this saga, tool_name text default null) returns setof jsonb language sql stable as $$
    select jsonb_build_object(
        'saga', this.id, 'step', step_name(e), 'tool', coalesce(nullif(e.tool, ''), g.tool, ''), 'error', e.error,
        'progress', step_progress(e, g), 'is_awaited', waits_after_failure(e), 'has_effect', e.state <> 'absent',
        'is_undone', e.state in ('undone', 'resolved') and (not has_residue(e) or is_disputed(e)),
        'since', (find_change(e, 'state')).at)
    from effect as e left join gate as g using (key)
    where e.saga = this.id and this.state = 'open' and e.seq >= (select coalesce((standing_pivot(this)).seq, (
        select min(seq) from effect as failed where saga = this.id and state = 'absent' and is_failed(failed))))
      and (tool_name is null or tool_name in (e.tool, g.tool))
    order by e.seq, e.key
$$;

create or replace function list_forward_steps(saga_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('steps', array(select forward_steps(s) from saga as s where id = saga_id))
$$;

-- The steps of a tool that keep their sagas from going forward, oldest saga first. While a workflow runs, a failed
-- step for which it does not wait is optional.
create or replace function list_waiting_steps(namespace_id text, tool_name text) returns jsonb language sql stable as $$
    select jsonb_build_object('steps', array(
        select step from saga as s, forward_steps(s, tool_name) with ordinality as steps (step, place)
        where state in ('open', 'sealed', 'unwinding') and in_namespace(id, namespace_id)
          and (pivots is not null or id = any (array(select saga from list_steps_before_undo(namespace_id || '/'))))
          and step ->> 'progress' not in ('running', 'stuck', 'done', 'called_again')
          and (step -> 'is_awaited' = 'true' or has_stopped(s)
            or (step ->> 'progress' in ('held', 'in_doubt', 'pending') and goes_forward(s)))
        order by started, id, place))
$$;

-- A saga that a reset of this saga's workflow would disturb, although the history does not show it. It has a plain
-- commit, which the end of the workflow undoes, or belongs to one of the `children` that the reset would start again.
create or replace function find_later_saga(saga_id text, children text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('saga', coalesce((
        select id from saga where id = unkeyed_id(saga_id) and id <> saga_id
            and (state = 'sealed' or (undo_reason ->> 'kind' = 'abandoned' and pivots is null))
        union all
        select s.id from unnest(children) as child, concat(split_part(saga_id, '/', 1), '/', child) as prefix, saga as s
        where s.id > (prefix || '/') collate "C" and s.id < (prefix || '0') collate "C"
        limit 1), ''))
$$;

-- Record an operator's decision to reset a closed run, once for each run. Return false if the saga has ended or a step
-- needs a decision first. The saga is no longer unfinished, unless a sweep finds that the reset did not happen.
-- The new run inherits the waits for the `awaited` steps, so the decision also answers their requests.
create or replace function record_resume(saga_id text, closed_run text, event_id bigint, awaited text[], note text, author jsonb)
returns jsonb language plpgsql as $$
declare
    was gate;
    become gate;
    this saga := enter_in_sync(saga_id, null);
    is_repeat boolean := exists (select from journal where saga = saga_id and event = 'resume' and body ->> 'run' = closed_run);
begin
    if this.state <> 'open' or not goes_forward(this) or exists (
        select from forward_steps(this) as step where step ->> 'progress' in ('held', 'running', 'in_doubt', 'stuck'))
    then
        return '{"is_recorded": false}';
    elsif not is_repeat then
        perform stop_saga(saga_id);
        this := enter(saga_id, 0);
        perform store('resume', this, this, null, null,
            author || jsonb_build_object('note', note, 'run', closed_run, 'event_id', event_id));
        for was in
            select g.* from gate as g join effect as e using (key)
            where e.saga = saga_id and step_name(e) = any (awaited) and is_failed(e) and e.state = 'absent'
        loop
            become := was;
            become.state := 'granted';
            become.given := '[]';  -- a step that needs approval asks for it again
            become.refused := null;
            become.past := was.past || decision_ids(was);
            become.until := in_seconds(greatest(was.lasts, 86400));
            this := enter(saga_id, 0);
            perform store_approval('approve', this, this, was, become, author - 'proof');
        end loop;
        delete from stall where saga = saga_id;
    end if;
    return '{"is_recorded": true}';
end $$;

-- A sweep that saw a run closed may get here after `rescind resume` has reset it, and must not end the new run's waits.
-- No sweep takes five minutes, so a later one has found that the reset did not happen.
create or replace function stop_after_run(saga_id text, closed_run text) returns jsonb language plpgsql as $$
begin
    perform enter(saga_id, 0);
    if exists (
        select from journal
        where saga = saga_id and event = 'resume' and body ->> 'run' = closed_run and at > now() - interval '5 minutes')
    then
        return '{"has_work": false}';
    end if;
    return stop_saga(saga_id);
end $$;
