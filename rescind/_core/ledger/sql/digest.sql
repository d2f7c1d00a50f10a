-- The cases of the notices that all sagas share. The first is sent at once, and the others wait here for a daily digest.

-- Remember that a saga had a `cause`, unless that is known. `is_sent` says that operators were told of this very case.
create or replace function record_notice(
    namespace_id text, cause_key text, saga_name text, queue text, notice_text jsonb, is_sent boolean
) returns jsonb language sql as $$
    insert into notice_case (namespace, cause, saga, task_queue, finding)
    values (namespace_id, cause_key, saga_name, queue, case when not is_sent then notice_text end)
    on conflict do nothing;
    select '{"changed": true}'::jsonb
$$;

-- The cases before today, by cause, with the most frequent first. A day ends a minute late, so that no case which began
-- to be recorded before midnight can appear after its digest was read.
create or replace function read_digest(namespace_id text, max_causes int, max_sagas int) returns jsonb
language sql stable as $$
    select jsonb_build_object(
        'until', day.until,
        'is_due', exists (select from notice_case where namespace = namespace_id and at < day.until),
        'causes', array(
            select jsonb_build_object(
                'count', count(*), 'all_causes', count(*) over (),
                'sagas', (array_agg(saga order by at, saga))[1:max_sagas],
                'task_queue', mode() within group (order by task_queue),
                'finding', min(finding::text)::jsonb)
            from notice_case where namespace = namespace_id and at < day.until and finding is not null
            group by cause order by count(*) desc, cause limit max_causes))
    from date_trunc('day', now() - interval '1 minute', 'UTC') as day (until)
$$;

create or replace function close_digest(namespace_id text, until timestamptz) returns jsonb language sql as $$
    delete from notice_case where namespace = namespace_id and at < until;
    select '{"changed": true}'::jsonb
$$;

-- Whether one of these executions has a saga with a write that no rollback will undo. Each is a saga ID without a key.
create or replace function has_kept_write(executions text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('has_kept_write', exists (
        select from unnest(executions) as execution
        join saga as s on s.id >= execution collate "C" and s.id < (execution || chr(127)) collate "C"
        join effect as e on e.saga = s.id
        where (s.state in ('sealed', 'committed') or goes_forward(s)) and may_be_applied(e) and not is_no_op(e)))
$$;
