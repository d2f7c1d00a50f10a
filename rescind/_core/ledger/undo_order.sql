-- install before: undo.sql
-- Which steps of a saga with `parallel_undo` may be undone concurrently. Workflows schedule by the same rule: see
-- `_undo_order.py`.

-- An effect's `UndoOrder`, or null if it must be undone on its own. That includes an effect that restores earlier state
-- without saying where, and one with so many resources that a page of an unwind could not list them.
create or replace function undo_order(e effect) returns jsonb language plpgsql stable as $$
declare
    paths text[];
begin
    if jsonb_typeof(e.origin -> 'concurrent_steps') is distinct from 'array' then
        return null;
    end if;
    paths := used_paths(e);
    if (paths is null and (e.detects_conflicts or e.before is not null)) or length(paths::text) > 2000 then
        return null;
    end if;
    return jsonb_build_object('concurrent_steps', e.origin -> 'concurrent_steps', 'paths', coalesce(paths, '{}'));
end $$;

create or replace function are_independent(earlier effect, later effect) returns boolean language sql stable as $$
    select undo_order(earlier) is not null and undo_order(later) is not null
        and exists (
            select from jsonb_array_elements_text(undo_order(later) -> 'concurrent_steps') as step
            where starts_with(split_part(later.saga, '/', 1) || '/' || earlier.key || '/', later.saga || '/' || step || '/'))
        and not exists (
            select from unnest(used_paths(earlier)) as a, unnest(used_paths(later)) as b where paths_overlap(a, b))
$$;

-- Whether the compensation of a step that may depend on the effect can still be in flight. Only the next 200 steps are
-- read, which keeps an unwind linear.
create or replace function is_dependent_undoing(e effect) returns boolean language plpgsql as $$
begin
    if jsonb_typeof(e.origin -> 'concurrent_steps') is distinct from 'array' then
        return false;
    end if;
    return exists (
        select
        from (select l as later from effect as l where saga = e.saga and seq > e.seq order by seq limit 200) as nearest
        where case when (later).state = 'undoing' and (later).undo_landing > clock_timestamp()
            then not are_independent(e, later) end);
end $$;

-- For a rollback to a savepoint: the order of those effects that have one, by key.
create or replace function undo_orders(keys text[]) returns jsonb language sql stable as $$
    select jsonb_build_object('orders', jsonb_strip_nulls(coalesce(jsonb_object_agg(key, undo_order(e)), '{}')))
    from effect as e where key = any (keys)
$$;

select grant_to_workers('undo_orders');
