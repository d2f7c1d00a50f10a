-- What makes a long wait cheap: workflows are woken when their saga changes, and the sweeper remembers its answers.
-- Both tables are derived. Without its row a workflow continues at its next poll, and the sweeper asks again.
--
-- `register_waiter` and `take_waiters` lock the saga's row for sharing, so that no change of the saga falls between
-- reading its view and writing the waiter. `mark_waiters_due` and `take_waiters` skip locked rows, so neither waits for
-- the other.
--
-- tests/rescind/ledger/rules/waiters.txt states the rules.

-- What a waiter would see now, or null if it has nothing to wait for. A step's workflow waits for a decision or a
-- takeover. A reconciliation has an empty key, and waits for whatever changes its alerts, but not for another retry.
create or replace function view_for_waiter(this saga, effect_key text) returns text language plpgsql stable as $$
declare
    steps text;
begin
    if effect_key <> '' then
        return case when is_step_undecided(this, find_effect(this.id, effect_key)) then this.epoch::text end;
    elsif not goes_forward(this) then
        return (select string_agg(key, ',' order by key) from effect as e where saga = this.id and waits_before_undo(this, e));
    end if;
    select string_agg(concat_ws(' ', key, state, facts #>> '{hold,until}', is_missing_step(this, e)), ',' order by key)
    into steps from effect as e
    where saga = this.id and (state in ('stuck', 'in_doubt') or is_missing_step(this, e)
        or (state = 'intended' and (facts ? 'is_orphaned' or has_forward_hold(e))));
    -- If a workflow went on without its unfinished saga, the advice changes when it closes and can be reset.
    return case when steps is not null or has_stopped(this) then encode(sha256(convert_to(concat_ws(' ',
        this.epoch, steps, has_stopped(this),
        exists (select from sweep_note where saga = this.id and is_forgotten)), 'UTF8')), 'hex') end;
end $$;

-- Ask to be woken `settles` seconds after the next change. Return for how many seconds nothing has changed.
create or replace function register_waiter(
    saga_id text, effect_key text, waiting_workflow text, waiting_run text, waiting_activity text, settles float8
) returns jsonb language plpgsql as $$
declare
    this saga;
    current_view text;
    unchanged_since timestamptz := now();
begin
    perform admit_writer(saga_id, null);
    select * into this from saga where id = saga_id for share;
    current_view := case when found then view_for_waiter(this, effect_key) end;
    if current_view is null then
        delete from waiter where saga = saga_id and key = effect_key and run_id = waiting_run;
    else
        insert into waiter as w (saga, key, run_id, workflow_id, activity_id, settle_seconds, seen)
        values (saga_id, effect_key, waiting_run, waiting_workflow, waiting_activity, settles, current_view)
        on conflict (saga, key, run_id) do update set seen = current_view, due = null,
            since = case when w.seen = current_view then w.since else excluded.since end
        returning since into unchanged_since;
    end if;
    return jsonb_build_object('seconds', extract(epoch from now() - unchanged_since)::float8);
end $$;

-- `store` calls this for every change that can end a wait, whichever command or release has made it.
create or replace function mark_waiters_due(saga_id text) returns void language plpgsql as $$
begin
    update waiter set due = in_seconds(settle_seconds)
    where saga = saga_id and (key, run_id) in (
        select key, run_id from waiter where saga = saga_id and due is null for update skip locked);
end $$;

-- A stall and a note are not journaled, so `store` does not see them change.
create or replace function mark_waiters_of_row() returns trigger language plpgsql
set search_path = pg_catalog, rescind, pg_temp as $$
begin
    perform mark_waiters_due(coalesce(new.saga, old.saga));
    return null;
end $$;

drop trigger if exists wakes_waiters on stall;
create trigger wakes_waiters after insert or update or delete on stall
for each row execute function mark_waiters_of_row();

drop trigger if exists wakes_waiters on sweep_note;
create trigger wakes_waiters after insert or update on sweep_note
for each row execute function mark_waiters_of_row();

-- Every worker reads this with its check for a failover, so an idle one makes no further call.
create or replace function has_due_waiters(namespace_id text) returns boolean language plpgsql stable as $$
begin
    return exists (select from waiter where due <= now() and split_part(saga, '/', 1) = namespace_id);
end $$;

-- Check and return due waiters. One whose view has changed is due again after `lease` seconds, in case the caller dies
-- before it has woken it. The lock on the saga keeps a change from slipping in while its waiter is being checked.
create or replace function take_waiters(namespace_id text, row_limit int, lease float8) returns jsonb
language plpgsql as $$
declare
    candidate record;
    checked waiter;
    taken jsonb := '[]';
begin
    perform admit_writer(namespace_id, null);
    for candidate in
        select w.key, w.run_id, s as this from waiter as w join saga as s on s.id = w.saga
        where w.due <= now() and split_part(w.saga, '/', 1) = namespace_id
        order by w.due limit row_limit for update of w skip locked for share of s skip locked
    loop
        update waiter set due = case when seen is distinct from view_for_waiter(candidate.this, key) then in_seconds(lease) end
        where saga = (candidate.this).id and key = candidate.key and run_id = candidate.run_id
        returning * into checked;
        taken := taken || to_jsonb(checked);
    end loop;
    return jsonb_build_object('waiters', taken);
end $$;

-- Remove a waiter that has been woken, unless it has registered again since it was taken.
create or replace function remove_waiter(saga_id text, effect_key text, waiting_run text, lease_end timestamptz)
returns jsonb language sql as $$
    delete from waiter where saga = saga_id and key = effect_key and run_id = waiting_run and due = lease_end;
    select jsonb_build_object('rows', 1)
$$;

-- The length of each saga's journal, with the sweeper's note if that was taken at this length.
create or replace function list_sweep_notes(ids text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('notes', array(
        select jsonb_build_object('saga', s.id, 'n', s.n, 'run_state', note.run_state, 'is_forgotten', note.is_forgotten)
        from saga as s left join sweep_note as note on note.saga = s.id and note.n = s.n
        where s.id = any (ids)))
$$;

create or replace function record_sweep_note(saga_id text, journal_length int, seen_run text, answer boolean)
returns jsonb language sql as $$
    insert into sweep_note select id, journal_length, seen_run, answer from saga where id = saga_id
    on conflict (saga) do update set n = journal_length, run_state = seen_run, is_forgotten = answer;
    select jsonb_build_object('rows', 1)
$$;
