-- A saga's status. Every view shows the result of `saga_status`; protocol/_status.py has the values and their wording.
-- tests/rescind/ledger/rules/status.txt states the rules.

-- Whether an effect was removed after the seal. One that a savepoint or the block undid earlier is no part of the commit,
-- and neither is one that appeared late. The end of a doubt removes nothing.
create or replace function is_undone_since_seal(saga_id text) returns boolean language sql stable as $$
    select exists (
        select from journal as j join effect as e on e.key = j.body ->> 'key'
        where j.saga = saga_id and j.body #>> '{effect,state}' in ('undone', 'resolved')
          and not (j.body #>> '{effect,state}' = 'undone' and j.event in ('finish', 'settle', 'resolve'))
          and e.state in ('undone', 'resolved') and e.changed and not has_residue(e)
          and j.n < coalesce((e.facts ->> 'late_since')::bigint, j.n + 1)
          and j.n > (select min(n) from journal where saga = saga_id and body #>> '{saga,state}' in ('sealed', 'committed')))
$$;

-- The first condition that holds decides, so their order is their priority. `index_saga` stores the status of a
-- finished saga, so a changed rule does not reach the filters for sagas that are already indexed.
create or replace function saga_status(s saga) returns text language plpgsql stable as $$
declare
    steps record;
begin
    select count(*) filter (where e.state in ('stuck', 'in_doubt') or is_disputed(e)) as unresolved,
        count(*) filter (where e.state in ('intended', 'applied', 'undoing') and e.changed
            and (s.state = 'unwinding' or e.key = any (s.part))) as to_undo,
        count(*) filter (where e.state = 'applied' and e.changed) as applied,
        count(*) filter (where e.state in ('undone', 'resolved') and e.changed) as cleared,
        count(*) filter (where has_residue(e)) as left_in_place,
        count(*) filter (where case when s.pivots is not null and goes_forward(s) then holds_up_saga(s, e)
            else waits_before_undo(s, e) end) as waiting
    into steps from effect as e where e.saga = s.id;

    if s.state = 'closed' then
        return case when steps.left_in_place > 0 then 'not_clean' else 'undone' end;
    -- An operator decides only after the undo has done what it can. The workflow of an open saga may still do that.
    elsif (s.state <> 'open' or goes_forward(s)) and steps.unresolved > 0 and steps.to_undo = 0 then
        return 'needs_a_person';
    elsif steps.waiting > 0 then
        return 'needs_a_person';
    elsif is_unfinished(s) and exists (select from stall where saga = s.id and is_current_stall(stall)) then
        return 'stalled';
    elsif s.state = 'unwinding' or s.part <> '{}' then
        return 'being_undone';
    elsif exists (
        select from gate as g
        where g.saga = s.id and g.state = 'waiting' and g.until > clock_timestamp() and can_request_approval(s, g.key)
    ) then
        return 'waits_for_approval';
    elsif s.state = 'open' or (s.state = 'sealed' and key_of(s.id) is not null) then  -- a keyed saga commits on its own
        return 'running';
    elsif steps.cleared > 0 and is_undone_since_seal(s.id) then
        return case when steps.applied + steps.left_in_place > 0 then 'partly_undone' else 'undone' end;
    end if;
    return 'done';
end $$;

-- Whether an outstanding step may have taken effect twice. Every view shows this answer, which workers pass to workflows.
-- For example, a charge times out, and a retry that the provider may not deduplicate charges again. One attempt with an
-- unknown outcome is accounted for if the result came from the lookup.
create or replace function has_possible_duplicate(e effect) returns boolean language sql immutable as $$
    select e.state in ('applied', 'undoing', 'stuck') and cardinality(e.unproven) > e.found::int
        and ((e.origin ->> 'may_duplicate')::boolean or e.facts ? 'is_early_retry') is true
$$;

-- The approval requests that will not let their step start. Such a step usually has no effect row.
create or replace function find_unapproved(s saga) returns setof gate language sql stable as $$
    select * from gate as g
    where g.saga = s.id and g.key <> undo_approval_key(s.id) and g.state <> 'used'
      and not exists (select from effect where key = g.key and is_failed(effect))
      and (g.state in ('rejected', 'expired') or g.until <= clock_timestamp() or s.state <> 'open')
$$;

-- The distinct grades of a saga's compensations, which qualify its status.
create or replace function undo_grades(saga_id text) returns text[] language plpgsql stable as $$
begin
    return array(
        select distinct restoration ->> 'grade' from effect
        where saga = saga_id and state = 'undone' and restoration ? 'grade' order by 1);
end $$;
