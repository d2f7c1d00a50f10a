-- Workers may only run the functions listed at the end, and readers may only select from views. This script runs after
-- those that define functions, because replacing a function resets its settings.

-- Let workers call every overload of the named functions.
create or replace function grant_to_workers(variadic names text[]) returns void language plpgsql as $$
declare
    signature regprocedure;
begin
    for signature in
        select oid from pg_proc where pronamespace = 'rescind'::regnamespace and proname = any (names)
    loop
        -- A fixed search_path prevents a caller's own objects from shadowing the ledger's. The other settings are
        -- attached to the function because a connection pooler does not preserve session settings.
        execute format('alter function %s security definer set search_path = pg_catalog, rescind, pg_temp '
                       'set timezone = ''UTC''', signature);
    end loop;
end $$;

-- Give a 'worker' the listed functions, or a 'reader' all views.
create or replace function grant_role_access(role_name name, kind text) returns void language plpgsql as $$
declare
    privilege text;
begin
    execute format('grant usage on schema rescind to %I', role_name);
    for privilege in
        select 'execute on function ' || oid::regprocedure from pg_proc
        where kind = 'worker' and pronamespace = 'rescind'::regnamespace and prosecdef
        union all
        select 'select on ' || oid::regclass from pg_class
        where kind = 'reader' and relnamespace = 'rescind'::regnamespace and relkind = 'v'
    loop
        execute format('grant %s to %I', privilege, role_name);
    end loop;
end $$;

-- Take this ledger away from the server-wide roles of releases before 0.5.0. An administrator calls this, because the
-- installer cannot know which of their members belong to this ledger. Other databases and memberships do not change.
create or replace function leave_shared_roles() returns void language plpgsql
set search_path = pg_catalog, rescind, pg_temp set lock_timeout = '1s' as $$
declare
    connected name[] := array(
        select distinct usename from pg_stat_activity
        where datname = current_database() and has_schema_privilege(usename, 'rescind', 'usage'));
    role_name name;
begin
    for role_name in select rolname from pg_roles where rolname in ('rescind_worker', 'rescind_reader') loop
        execute format('revoke all on schema rescind from %1$I; revoke all on all tables in schema rescind from %1$I; '
                       'revoke all on all functions in schema rescind from %1$I', role_name);
    end loop;
    if exists (select from pg_namespace where nspname = 'rescind' and nspowner = to_regrole('rescind_owner')) then
        role_name := current_user;
        if current_setting('is_superuser')::boolean then  -- as in a new ledger
            role_name := format('rescind_owner_%s_%s', left(gen_random_uuid()::text, 8), current_database());
            execute format('create role %I nologin', role_name);
        end if;
        set local lock_timeout = '10s';  -- autovacuum yields to this lock, for which no worker waits
        execute (
            select format('lock table %s in share update exclusive mode', string_agg(oid::regclass::text, ', '))
            from pg_class where relnamespace = 'rescind'::regnamespace and relkind = 'r');
        set local lock_timeout = '1s';
        lock table watermark, saga, effect, gate, journal;  -- in the workers' order
        execute format('reassign owned by rescind_owner to %I', role_name);
    end if;
    foreach role_name in array connected loop
        if not has_schema_privilege(role_name, 'rescind', 'usage') then
            raise 'The login % is connected and would lose its access to the ledger. Nothing was changed. Name it in '
                '`rescind ledger install` with --worker or --reader, or disconnect it, and try again.', role_name;
        end if;
    end loop;
end $$;

-- An array, because a function takes at most 100 arguments.
select grant_to_workers(variadic array[
    -- names.sql
    'list_saga_ids', 'list_execution_sagas', 'match_sagas',
    -- restarts.sql
    'mark_orphaned', 'earlier_outcomes',
    -- locks.sql
    'acquire', 'poll_request', 'withdraw_request', 'restore_locks', 'force_release', 'list_locks', 'undo_lock_holder',
    -- conflicts.sql
    'record_conflict', 'find_later_step', 'conflict_of', 'find_undone_effect', 'list_equal_calls', 'has_neighbour',
    'list_namesakes', 'list_later_steps',
    -- forward.sql
    'begin_step', 'begin', 'remember', 'finish', 'withdraw_attempt',
    -- settle.sql
    'fence', 'settle', 'record_lookup_failure',
    -- undo.sql
    'undo_begin', 'record_facts', 'extend_undo', 'undo_finish', 'step_age', 'give_up', 'record_explicit_undo', 'undo_orders',
    'restore_undo_reason',
    -- saga.sql
    'seal', 'limit_undo', 'unwind', 'part', 'missing', 'open_unwind', 'report', 'fetch_step',
    -- pivot.sql
    'declare_pivot', 'restore_pivot', 'assume_pivot',
    'stop_saga', 'is_undecided', 'find_unfinished_sibling', 'was_left_unfinished',
    -- resume.sql
    'list_forward_steps', 'list_waiting_steps', 'find_later_saga', 'record_resume', 'stop_after_run',
    -- waiters.sql
    'register_waiter', 'take_waiters', 'remove_waiter', 'list_sweep_notes', 'record_sweep_note',
    -- recovery.sql
    'describe_stop', 'promote', 'claim', 'outline', 'cleared_conflicts', 'looked_at', 'sweep', 'record_stall', 'clear_stalls',
    'list_stalls', 'unattended',
    -- own_undo.sql
    'list_workflow_effects', 'record_overlapping_call', 'cancel_out', 'request_undo',
    -- operators.sql
    'open_effects', 'desk', 'resolve', 'keep', 'escalate_step', 'requires_proof', 'find_proof',
    -- approvals.sql
    'ask', 'look_at_gate', 'decide', 'gates',
    -- failover.sql
    'mistrust', 'watch_timeline', 'force_repair', 'finish_repair',
    'report_attempts', 'effect_states', 'restore_attempt', 'restore_step', 'restore_saga', 'list_incomplete',
    'restore_request_end', 'list_step_changes', 'restore_facts', 'restore_escalation', 'hand_over',
    'complete_effect', 'compare_sweep_count', 'record_task_queue', 'plan_scan', 'record_scanned_runs',
    'declare_lossless', 'list_lost_requests',
    -- reads.sql
    'list_sagas', 'sagas_of', 'show', 'on_record', 'list_changes', 'pack_cases',
    'search_sagas', 'search_recent_sagas', 'browse_saga', 'list_workflow_sagas',
    -- search.sql
    'find_sagas', 'browse_sagas', 'describe_sagas', 'count_unresolved', 'list_unresolved_ids', 'list_tools',
    -- cases.sql
    'list_cases', 'describe_cases',
    -- retention.sql
    'find_purged', 'database_time', 'export_page',
    -- routes.sql
    'exchange_routes', 'list_live_routes',
    -- digest.sql
    'record_notice', 'read_digest', 'close_digest', 'has_kept_write',
    -- metrics.sql
    'read_gauges',
    -- calls.sql
    'serves', 'prepare_call', 'require_keys', 'mark_encrypted', 'stored_digests',
    -- indexes.sql
    'list_missing_indexes']);

-- The client adds these two to its calls, and they handle no times.
alter function prepare_call reset timezone;
alter function require_keys reset timezone;
