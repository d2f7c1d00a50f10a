-- Where a saga stands in relation to its point of no return. `saga.pivots` has the keys of the calls to the saga's pivot.
-- The saga stays open, and while one of those calls has or may have an effect, it "goes forward": only an operator can
-- start a rollback.
--
-- These functions only read. Those of pivot.sql and of the other scripts apply their rules, so they bind every caller.
-- `this` is the saga's row, and `e` the effect's.
--
-- `goes_forward` reaches furthest: `store` raises an error by it, and the status, the sweeper and the operators' decisions
-- follow it. A changed answer needs no `Patch`, because histories keep the results of activities, but it applies to every
-- open saga at once. tests/rescind/ledger/rules/pivot.txt, holds.txt and status.txt state the rules.

-- The first call to the pivot that has or may have an effect. A waiver leaves the effect in place.
create or replace function standing_pivot(this saga) returns effect language plpgsql stable as $$
begin
    return (
        select e from effect as e
        where key = any (this.pivots) and (state not in ('absent', 'undone', 'resolved') or has_residue(e))
        order by seq limit 1);
end $$;

-- The name of that step, such as 'ship#1', while the saga goes forward. Otherwise null.
create or replace function pivot_step(this saga) returns text language sql stable as $$
    select case when this.pivots is not null and this.state in ('open', 'sealed')
        then step_name(standing_pivot(this)) end
$$;

create or replace function goes_forward(this saga) returns boolean language sql stable as $$
    select pivot_step(this) is not null
$$;

-- Whether the saga is unfinished: it goes forward, but its workflow has left it, and no call is running any more.
create or replace function has_stopped(this saga) returns boolean language sql stable as $$
    select this.state = 'open' and goes_forward(this)
        and exists (select from stall where saga = this.id and kind = 'unfinished')
        and not exists (select from effect where saga = this.id and state = 'intended')
$$;

-- Whether the pivot forbids the undo of a step.
--
-- - While the saga goes forward, only a step after the pivot can be undone, and only by the workflow, which gives a
--   `reason`.
-- - In a rollback, a step before the pivot waits until the pivot is undone, as the refund of a withdrawal waits for the
--   deposit's undo. It need not wait if an operator requested the rollback and the pivot cannot be undone.
-- - If an operator leaves the pivot's effect in place, the earlier step needs a decision of its own: the request for
--   the rollback, or a `retry`.
create or replace function is_held_by_pivot(this saga, e effect, reason jsonb) returns boolean language plpgsql stable as $$
declare
    pivot effect := standing_pivot(this);
    is_requested boolean := this.undo_reason ->> 'kind' is not distinct from 'requested';
begin
    if pivot.key is null or this.state in ('committed', 'closed') then
        return false;
    elsif this.state <> 'unwinding' then
        return e.seq <= pivot.seq or reason is null;
    elsif e.seq >= pivot.seq or (is_requested and pivot.permanent is true) then
        return false;
    end if;
    return not (has_residue(pivot) and e.state = 'applied'
        and (is_requested or (find_change(e, 'state')).body ->> 'verdict' is not distinct from 'retry'));
end $$;

-- Whether a workflow waits for an operator's decision about this step, which has failed after the pivot or in a saga
-- with `ask_before_undo`. The request is stored like an approval: granted means "call it again", and used means that
-- the step has succeeded after all.
create or replace function waits_after_failure(e effect) returns boolean language sql stable as $$
    select is_failed(e)
        and exists (select from gate where key = e.key and state = 'waiting' and until > clock_timestamp())
$$;

-- Whether the saga still rolls back if that wait ends without another call. An operator then cannot do the step's work,
-- because the rollback would pass it.
create or replace function waits_before_undo(this saga, e effect) returns boolean language sql stable as $$
    select case when this.state = 'open' and e.state = 'absent' and is_failed(e)
        then waits_after_failure(e) and not goes_forward(this) else false end
$$;

-- The steps for which that holds, in all sagas whose IDs have the prefix.
create or replace function list_steps_before_undo(prefix text) returns setof effect language plpgsql stable as $$
begin
    return query
        select e.* from pending_gates(prefix) as g,
            lateral (select * from effect where key = g.key offset 0) as e
        where (select waits_before_undo(s, e) from saga as s where id = g.saga);
end $$;

-- Whether the step's lookup last found a partial effect, such as a payment that has yet to settle, and is repeated.
-- That ends when the workflow begins to undo the step.
create or replace function is_pending(this saga, e effect) returns boolean language sql stable as $$
    select case when e.state = 'applied' and e.facts ? 'is_pending' and not has_had_undo(e) and not e.facts ? 'undo_reason'
        then this.state = 'open' and goes_forward(this) else false end
$$;

-- Whether the saga cannot go on before a decision about this failed step. A pending pivot has no request, because
-- nobody may call it again or give it up. A later step that is to be called again still waits for its lookup.
create or replace function holds_up_saga(this saga, e effect) returns boolean language sql stable as $$
    select waits_after_failure(e) or (is_pending(this, e)
        and (e.key = any (this.pivots) or exists (select from gate where key = e.key and state = 'granted')))
$$;

-- Whether an operator can do this step's work manually, and `confirm` it.
create or replace function is_missing_step(this saga, e effect) returns boolean language sql stable as $$
    select case when this.pivots is null then false
        when holds_up_saga(this, e) then goes_forward(this)
        when has_forward_hold(e) then e.state in ('absent', 'applied') and this.state = 'open' and goes_forward(this)
        when (e.state = 'applied' and is_failed(e)) or (e.state = 'absent' and e.seq > (standing_pivot(this)).seq)
        then has_stopped(this) and not was_replaced(e, '')  -- a reset may go straight to the call that replaces it
        else false end
$$;
