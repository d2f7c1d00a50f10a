-- These functions look up a few paths or ID ranges. The planner cannot estimate such conditions, so it would either plan
-- them again on every call or keep a plan that scans a table which was small at the time. The settings last for the call.

do $$
declare
    signature regprocedure;
begin
    for signature in
        select oid from pg_proc
        where pronamespace = 'rescind'::regnamespace and proname in (
            'acquire', 'earlier_outcomes', 'find_conflict', 'find_holder', 'find_restorer', 'find_resource_blocker',
            'needs_locks', 'register_waiter', 'mark_waiters_due', 'has_due_waiters', 'take_waiters', 'list_sweep_notes',
            'index_resources', 'locks_to_retake', 'grant_locks', 'poll_request', 'queue_undo',
            'has_predecessor_in_doubt', 'has_lost_shared_effect', 'update_locks', 'index_saga', 'find_sagas',
            'describe_sagas', 'find_undone_effect', 'list_equal_calls', 'is_baseline_stale', 'is_dependent_undoing',
            'is_nothing_outstanding', 'has_active_effects', 'open_unwind', 'part', 'select_effects', 'record_conflict',
            'request_undo', 'cleared_conflicts', 'begin_step', 'remember', 'finish', 'fence', 'settle', 'undo_begin',
            'record_facts', 'undo_finish', 'give_up', 'seal', 'promote', 'report', 'claim', 'outline', 'fetch_step',
            'conflict_of', 'undo_orders', 'extend_undo', 'stored_digests', 'mark_encrypted', 'withdraw_attempt',
            'list_cases', 'describe_cases', 'list_waiting_steps', 'list_forward_steps',
            'has_neighbour', 'record_lookup_failure', 'newest_sagas', 'list_saga_ids', 'match_sagas', 'find_purged',
            'list_workflow_sagas', 'list_workflow_effects', 'find_later_saga', 'find_unfinished_sibling', 'pending_gates',
            'list_namesakes', 'gates', 'desk', 'list_summaries', 'read_gauges', 'export_page', 'is_only_saga', 'missing',
            'standing_pivot', 'list_later_steps', 'browse_sagas')
    loop
        execute format(
            'alter function %s set plan_cache_mode = force_generic_plan set enable_seqscan = off'
            ' set enable_hashjoin = off set enable_mergejoin = off set enable_bitmapscan = off set jit = off', signature);
    end loop;
end $$;

-- These search the two ID ranges of `is_predecessor`, which only a bitmap scan can combine. Elsewhere it would read all
-- matches where the first few suffice, and read deleted index entries again on every call.
alter function has_predecessor_in_doubt set enable_bitmapscan = on;
alter function find_predecessor set enable_bitmapscan = on;

-- These must read an index in its order, and most stop early. The planner expects one match, and would rather sort.
alter function earlier_outcomes set enable_sort = off;
alter function is_only_saga set enable_sort = off;
alter function newest_sagas set enable_sort = off;
alter function find_purged set enable_sort = off;
alter function list_workflow_sagas set enable_sort = off;
alter function pending_gates set enable_sort = off;
