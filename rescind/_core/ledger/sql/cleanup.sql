-- Completes an upgrade: drops the renamed or removed internal functions of earlier releases, which no client
-- calls, and indexes the existing sagas.
--
-- This needs a transaction of its own. A call that waited for the installation's locks continues in the old body of its
-- function, which uses these names. The script locks no table. If it is interrupted, the next installation repeats it.

do $$
declare
    retired name[] := array[
        'add_column', 'enter_in_step', 'gate_answer', 'has_landed', 'in_short', 'is_late', 'is_left', 'landings_of',
        'last_landing', 'line_hash', 'listed', 'may_be_asked', 'may_land', 'nothing_stands', 'open_saga',
        'refuse_change', 'refuse_left', 'refused', 'reopened', 'sibling_in_doubt', 'start_unwind', 'store_gate',
        'undo_busy', 'undo_question', 'use_gate', 'word_taken', 'words_on', 'grant_access', 'refresh_grants',
        'resolved_state', 'describe_unresolved', 'find_step_blocker', 'list_open_effects', 'restarted_sagas',
        'workflow_effects', 'write_effect', 'write_shared_effect'];
    deadline timestamptz := clock_timestamp() + interval '10 seconds';  -- a worker's default limit for one call
    earlier text[];
    signature regprocedure;
begin
    if not exists (select from pg_proc where pronamespace = 'rescind'::regnamespace and proname = any (retired)) then
        return;
    end if;
    earlier := array(
        select virtualxid from pg_locks join pg_stat_activity using (pid)
        where locktype = 'virtualxid' and datname = current_database() and usesysid is not null
          and pid <> pg_backend_pid());
    while clock_timestamp() < deadline and exists (select from pg_locks where virtualxid = any (earlier)) loop
        perform pg_sleep(0.02);
    end loop;
    perform pg_advisory_xact_lock({install_lock});
    perform set_config('role', pg_get_userbyid(nspowner), true) from pg_namespace where nspname = 'rescind';
    if {is_current} then  -- otherwise another release has been installed meanwhile, and may use them
        for signature in
            select oid from pg_proc where pronamespace = 'rescind'::regnamespace and proname = any (retired)
        loop
            execute format('drop function %s', signature);
        end loop;
    end if;
end $$;

do $$ begin perform set_config('role', pg_get_userbyid(nspowner), true) from pg_namespace where nspname = 'rescind'; end $$;

-- Only writers of finished sagas wait for this. The row locks keep it from indexing a status that has just changed.
do $$
declare
    finished record;
begin
    if to_regclass('rescind.unindexed_sagas') is null then
        return;
    end if;
    perform pg_advisory_xact_lock({install_lock});
    perform set_config('search_path', 'pg_catalog, rescind, pg_temp', true);
    if to_regclass('rescind.unindexed_sagas') is not null and {is_current} then
        for finished in select s from saga as s where state in ('committed', 'closed') for share loop
            perform index_saga(finished.s);
        end loop;
        drop table unindexed_sagas;
    end if;
end $$;

-- A script cannot build an index concurrently, so a DBA who runs the printed one is told what remains.
do $$
declare
    remaining text;
begin
    remaining := (select string_agg(statement || ';', E'\n') from rescind.plan_indexes());
    if remaining is not null then
        raise warning E'The ledger is installed, but is slower until its large tables are indexed. Run these statements '
            'one at a time, outside a transaction. Workers can keep running.\n%', remaining;
    end if;
end $$;
