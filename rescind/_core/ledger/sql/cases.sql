-- The open cases, from which the console's start page and `rescind unresolved` build their summary.

-- Every step that `desk` lists, every pending approval and every stall, oldest first. A row holds nothing encrypted,
-- and costs a few index lookups. An unfinished saga is one case, which belongs to the tool of its failed step.
create or replace function list_cases() returns jsonb language sql stable as $$
    with listed as (
        select e from effect as e where stage = 'unresolved'
        union all
        select e from effect as e where key = any (array(select key from retried_undo))
        union all
        select e from effect as e where stage = 'residue' and facts ? 'is_disputed'
        union all
        select e from effect as e where key = any (array(select key from unrepeated_undo)) and is_unrepeated(e)
        union all
        select e from saga as s, lateral (
            select e from effect as e
            where e.saga = s.id
              and case when e.stage <> 'unresolved' and (e.state <> 'applied' or is_failed(e) or e.facts ? 'hold')
                then is_missing_step(s, e) end offset 0) as missing
        where s.state in ('open', 'sealed', 'unwinding') and s.pivots is not null
        union all
        select e from list_steps_before_undo('') as e
    ), steps as (
        select (e).saga, step_name(e) as step, coalesce(nullif((e).tool, ''), g.tool) as tool,
            case when current_hold(e) is not null then 'held'
                 when is_disputed(e) then 'disputed'
                 when is_unrepeated(e) then 'unrepeated'
                 when (e).stage = 'unresolved' then (e).state
                 when retried.key is not null then retried.listed_state
                 when (e).state = 'applied' then 'incomplete'
                 when g.key is null and (select kind from stall where saga = (e).saga) = 'unfinished' then 'unfinished'
                 else 'failed' end as kind,
            coalesce(case when (e).stage in ('unresolved', 'residue') or retried.key is not null then (
                select min(at) from journal
                where saga = (e).saga and body ->> 'key' = (e).key and body #>> '{effect,state}' in ('stuck', 'in_doubt')) end,
                (find_change(e, 'state')).at) as since,
            least(g.until, (current_hold(e) ->> 'until')::timestamptz) as deadline,
            retried.key is not null as is_being_retried,
            case when (e).state = 'stuck' and (e).undo_try = 0 then (find_change(e, 'state')).event = 'give_up'
                 else false end as is_untried,  -- stuck without any attempt to undo it
            case when (e).state = 'in_doubt' then origin_of(e) #>> '{undo,settle}' end as settle_activity
        from listed left join retried_undo as retried on retried.key = (e).key left join lateral (
            select * from gate where key = (e).key offset 0) as g on g.state = 'waiting' and g.until > now()
    ), cases as (
        select * from steps
        union all
        select saga, substr(key, length(saga) - strpos(saga, '/') + 2), coalesce(tool, shown ->> 'tool'), 'approval', asked, until,
            false, false, null
        from pending_gates('') as g where (select is_failed(effect) from effect where key = g.key) is not true
        union all
        select saga, '',
            (select tool from effect where saga = stall.saga and state in ('intended', 'undoing') order by seq desc limit 1),
            case kind when 'unfinished' then kind else 'stalled' end, since, null, false, false, null
        from stall
        where saga = any (array(select saga from stall except select saga from steps where kind = 'unfinished'))
          and is_current_stall(stall))
    select jsonb_build_object('cases', array(
        select jsonb_build_object(
            'saga', saga, 'step', step, 'tool', coalesce(tool, ''),
            'kind', case when kind = 'stuck' and is_untried then 'no_undo' else kind end,
            'since', coalesce(since, started), 'deadline', deadline, 'started', started,
            'is_being_retried', is_being_retried, 'settle_activity', settle_activity)
        from cases, lateral (select started from saga where id = cases.saga offset 0) as s order by since, saga, step))
$$;

-- What `desk` and `list_stalls` say about the given sagas, in the given order.
create or replace function describe_cases(ids text[], row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', array(
        select jsonb_build_array(describe_case(id, row_limit),
            (select to_jsonb(stall) from stall where saga = id and is_current_stall(stall)))
        from unnest(ids) with ordinality as wanted (id, place) where (select true from saga where id = wanted.id)
        order by place))
$$;
