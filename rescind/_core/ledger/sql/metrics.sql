-- The values of the workers' gauges. Partial indexes keep the cost independent of the number of finished sagas.

create or replace function in_namespace(saga_id text, namespace_id text) returns boolean language sql immutable as $$
    select saga_id > (namespace_id || '/') collate "C" and saga_id < (namespace_id || '0') collate "C"
$$;

create or replace function seconds_since(moment timestamptz) returns float8 language sql stable as $$
    select greatest(0, extract(epoch from now() - moment))::float8
$$;

create or replace function read_gauges(namespace_id text) returns jsonb language sql as $$
    select to_jsonb(unfinished) || to_jsonb(unresolved) || to_jsonb(escalated) || to_jsonb(approvals) || to_jsonb(locked)
        || to_jsonb(stalled) || to_jsonb(swept)
    from (
        select count(*) filter (where state = 'open') as sagas_open,
            count(*) filter (where state = 'sealed') as sagas_sealed,
            count(*) filter (where state = 'unwinding') as sagas_unwinding,
            count(*) filter (where case when pivots is null then false else goes_forward(s) and (has_stopped(s) or exists (
                select from effect as e where e.saga = s.id and (e.state = 'in_doubt' or waits_after_failure(e)
                    -- Like its alert, the gauge gives a pending pivot some minutes to settle.
                    or (holds_up_saga(s, e) and (find_change(e, 'state')).at < now() - interval '5 minutes')))) end
            ) as sagas_waiting_past_pivot
        from saga as s where state in ('open', 'sealed', 'unwinding') and in_namespace(id, namespace_id)
    ) as unfinished, (
        select count(*) filter (where state = 'stuck') as steps_stuck,
            count(*) filter (where state = 'in_doubt') as steps_in_doubt
        from list_unresolved_steps() where in_namespace(saga, namespace_id)
    ) as unresolved, (
        select seconds_since(min((
            select at from journal
            where saga = e.saga and body ->> 'key' = any (e.keys) and body -> 'effect' ->> 'state' in ('stuck', 'in_doubt')
            order by n limit 1))) as unresolved_oldest_seconds
        from (
            select saga, array_agg(key) as keys from list_unresolved_steps()
            where in_namespace(saga, namespace_id) group by saga) as e
    ) as escalated, (
        select count(*) as approvals_pending,
            count(*) filter (where until - now() < (until - asked) / 4) as approvals_expiring
        from pending_gates(namespace_id || '/') as g where (select is_failed(effect) from effect where key = g.key) is not true
    ) as approvals, (
        select count(*) filter (where state in ('held', 'draining')) as locks_held,
            count(*) filter (where state = 'quarantined') as locks_quarantined,
            count(distinct saga) filter (where state = 'waiting') as lock_waiters,
            seconds_since(min(since) filter (where state = 'waiting')) as lock_wait_oldest_seconds
        from locks where split_part(saga, '/', 1) = namespace_id
    ) as locked, (
        select count(*) as sagas_stalled from stall
        where in_namespace(saga, namespace_id) and is_current_stall(stall)
    ) as stalled, (
        select seconds_since(max(looked_at)) as last_sweep_age_seconds,
            count(*) filter (where behind is not null or needs_repair(namespace)) as ledger_paused
        from watermark where namespace = namespace_id
    ) as swept
$$;
