-- install before: journal.sql
-- Resource paths, which locks and conflict detection share. A path has 16 hexadecimal digits and a slash for each
-- segment of the resource's name (see `_resource_paths.py`), so the ledger compares names without reading them.

-- Orders lock requests and the uses of a resource, independently of any clock.
create sequence if not exists turn;

-- The path and its ancestors.
create or replace function path_prefixes(path text) returns text[] language plpgsql immutable as $$
declare
    prefixes text[] := '{}';
begin
    for size in 17 .. length(path) by 17 loop
        prefixes := prefixes || left(path, size);
    end loop;
    return prefixes;
end $$;

-- Whether one path equals or contains the other. An index on `indexed` serves both branches.
create or replace function paths_overlap(indexed text, path text) returns boolean language sql immutable as $$
    select indexed = any (path_prefixes(path)) or (indexed > path collate "C" and indexed < (path || '~') collate "C")
$$;

-- Serialize this transaction with those that use an overlapping path, if either is exclusive. To rule out database
-- deadlocks, call this once per transaction, after locking the saga's row.
create or replace function latch_paths(paths text[], exclusive boolean) returns void language plpgsql as $$
declare
    latch record;
begin
    for latch in
        select hashtextextended(prefix, 0) as id, bool_or(prefix = path) as is_leaf
        from unnest(paths) as path, unnest(path_prefixes(path)) as prefix
        group by 1 order by 1
    loop
        if exclusive and latch.is_leaf then
            perform pg_advisory_xact_lock(latch.id);
        else
            perform pg_advisory_xact_lock_shared(latch.id);
        end if;
    end loop;
end $$;

create or replace function json_texts(list jsonb) returns text[] language plpgsql immutable strict as $$
begin
    return array(select jsonb_array_elements_text(list));
end $$;

create or replace function json_keys(object jsonb) returns text[] language plpgsql immutable strict as $$
begin
    return array(select jsonb_object_keys(object));
end $$;

-- The result that names the saga for which the caller has to wait. `path` is the caller's contended resource.
create or replace function blocked(reason text, blocker text, path text default null) returns jsonb
language sql stable as $$
    select jsonb_build_object('answer', 'blocked', 'reason', reason, 'saga', id, 'state', state, 'path', path)
    from saga where id = blocker
$$;

-- Whether an effect can still be applied or compensated by the saga's workflow or its undo.
create or replace function has_active_effects(this saga) returns boolean language plpgsql stable as $$
begin
    return exists (
        select from effect as e
        where e.saga = this.id and (this.state <> 'committed' or e.key = any (this.part))
          and e.state in ('intended', 'applied', 'undoing') and not is_no_op(e));
end $$;
