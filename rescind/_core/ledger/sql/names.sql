-- Finds sagas by workflow ID and key, at the same cost in a workflow ID's first run and in its ten-thousandth.
--
-- A saga ID is '<namespace>/<workflow ID>/<execution>[~<key>]', and only the workflow ID can contain slashes. Here a
-- `workflow` includes its namespace, the key '' selects the sagas without a key, and a null key selects all.
--
-- A range from `x || '/'` to `x || '0'` has the IDs that start with `x/`, because '0' is the character after '/'.
-- Indexes store the results of `workflow_hash`, `name_hash`, `key_of` and `in_utc`, so see indexes.sql before changing
-- them or what they call. Each `offset 0` keeps the planner from rearranging a subquery.

create or replace function id_suffix(saga_id text) returns text language sql immutable as $$
    select reverse(split_part(reverse(saga_id), '/', 1))
$$;

create or replace function workflow_of(saga_id text) returns text language sql immutable as $$
    select left(saga_id, -length(rescind.id_suffix(saga_id)) - 1)
$$;

create or replace function execution_of(saga_id text) returns text language sql immutable as $$
    select split_part(rescind.id_suffix(saga_id), '~', 1)
$$;

create or replace function key_of(saga_id text) returns text language sql immutable as $$
    select nullif(split_part(rescind.id_suffix(saga_id), '~', 2), '')
$$;

-- The ID that a saga of the same execution has without a key. The others add '~' and their key.
create or replace function unkeyed_id(saga_id text) returns text language sql immutable as $$
    select workflow_of(saga_id) || '/' || execution_of(saga_id)
$$;

-- The range of the primary key that has a workflow's sagas, and those of workflow IDs that continue after a slash.
create or replace function is_under(indexed text, workflow text) returns boolean language sql immutable as $$
    select indexed > (workflow || '/') collate "C" and indexed < (workflow || '0') collate "C"
$$;

create or replace function has_name(saga_id text, workflow text, saga_key text) returns boolean language sql immutable as $$
    select workflow_of(saga_id) = workflow and (saga_key is null or coalesce(key_of(saga_id), '') = saga_key)
$$;

-- The index key of a value within a saga's workflow ID. Hashes can collide, so a search also compares the values.
create or replace function workflow_hash(saga_id text, value text) returns bigint language plpgsql immutable as $$
begin
    return hashtextextended(rescind.workflow_of(saga_id) || '/' || value, 0);
end $$;

create or replace function name_hash(saga_id text) returns bigint language plpgsql immutable as $$
begin
    return rescind.workflow_hash(saga_id, coalesce(rescind.key_of(saga_id), ''));
end $$;

-- Wraps `started` in an ORDER BY, so that the index saga_started cannot serve it. The planner would otherwise scan that
-- index for a name that seems common.
create or replace function in_utc(moment timestamptz) returns timestamp language sql immutable as $$
    select moment at time zone 'UTC'
$$;

-- Whether an index is ready. While an upgrade builds it, a search by its hash would read the whole table, so the
-- callers read the workflow's range of the primary key instead.
create or replace function has_index(name text) returns boolean language plpgsql stable as $$
begin
    return exists (select from pg_index where indexrelid = to_regclass('rescind.' || name) and indisvalid);
end $$;

-- The closed or the other sagas with one key, or with any key but '' if it is null. The newest comes first, and a caller
-- may stop early. The planner would turn a constant `is_closed` into a condition that the index does not match.
create or replace function named_sagas(workflow text, saga_key text, is_closed boolean) returns setof saga
language sql stable as $$
    select * from (
        (select * from saga
         where saga_key is not null and (select has_index('saga_name'))
           and name_hash(id) = workflow_hash(workflow || '/', saga_key) and (state = 'closed') = (select is_closed)
         order by in_utc(started) desc)
        union all
        (select * from saga
         where saga_key is null and (select has_index('saga_keyed')) and key_of(id) is not null
           and workflow_hash(id, '') = workflow_hash(workflow || '/', '') and (state = 'closed') = (select is_closed)
         order by in_utc(started) desc)
        union all
        (select * from (select * from saga where is_under(id, workflow) offset 0) as every
         where not has_index(case when saga_key is null then 'saga_keyed' else 'saga_name' end)
           and (state = 'closed') = is_closed and coalesce(saga_key, key_of(id)) is not null
         order by started desc)
        offset 0) as found
    where has_name(id, workflow, saga_key)
$$;

-- The tombstones with or without effects, in the same order. A null key selects all.
create or replace function named_tombstones(workflow text, saga_key text, with_effects boolean) returns setof purged_saga
language sql stable as $$
    select * from (
        (select * from purged_saga
         where saga_key is not null and (select has_index('purged_saga_name'))
           and name_hash(id) = workflow_hash(workflow || '/', saga_key) and has_effects = with_effects
         order by in_utc(started) desc)
        union all
        (select * from purged_saga
         where saga_key is null and (select has_index('purged_saga_workflow'))
           and workflow_hash(id, '') = workflow_hash(workflow || '/', '') and has_effects = with_effects
         order by in_utc(started) desc)
        union all
        (select * from (select * from purged_saga where is_under(id, workflow) offset 0) as every
         where not has_index(case when saga_key is null then 'purged_saga_workflow' else 'purged_saga_name' end)
           and has_effects = with_effects
         order by started desc)
        offset 0) as found
    where has_name(id, workflow, saga_key)
$$;

create or replace function newest_sagas(workflow text, saga_key text, row_limit int) returns setof saga
language plpgsql stable as $$
begin
    return query
        select found.*
        from unnest(case when saga_key is null then array['', null] else array[saga_key] end) as wanted,
            unnest('{f,t}'::boolean[]) as is_closed,
            lateral (select * from named_sagas(workflow, wanted, is_closed) limit row_limit) as found
        order by started desc limit row_limit;
end $$;

-- The given namespace, or all that have sagas if it is null. The index is read once per namespace.
create or replace function list_namespaces(namespace_id text) returns setof text language sql stable as $$
    with recursive spaces (space) as (
        select coalesce(namespace_id, (select split_part(id, '/', 1) from saga order by id limit 1)) collate "C"
        union all
        select (select split_part(id, '/', 1) from saga where id > space || '0' order by id limit 1)
        from spaces where space is not null and namespace_id is null)
    select space from spaces where space is not null
$$;

create or replace function list_saga_ids(namespace_id text, workflow_id text, saga_key text, row_limit int) returns jsonb
language sql stable as $$
    select jsonb_build_object('ids', array(
        select id from list_namespaces(namespace_id) as space, newest_sagas(space || '/' || workflow_id, saga_key, row_limit)
        order by started desc limit row_limit))
$$;

-- The sagas, purged or not, of the latest execution that has one with this key, oldest first. Unless `first_run` is
-- null, only the retries and cron runs of that start count. This reads all of the workflow ID's sagas.
create or replace function list_execution_sagas(workflow text, first_run text, saga_key text) returns jsonb
language sql stable as $$
    with found as (
        select * from (
            select id, started from saga where is_under(id, workflow)
            union all
            select id, started from purged_saga where is_under(id, workflow)
            offset 0) as every
        where has_name(id, workflow, saga_key) and (first_run is null or split_part(execution_of(id), '@', 1) = first_run))
    select jsonb_build_object('ids', array(
        select id from found
        where unkeyed_id(id) = (select unkeyed_id(id) from found order by started desc limit 1)
        order by started))
$$;

-- The saga that a ledger ID, a workflow ID or a saga ID names. For a workflow ID, that is its latest execution's saga
-- without a key. If there is none, the newest of that execution's sagas are returned.
create or replace function match_sagas(namespace_id text, name text, row_limit int) returns jsonb
language plpgsql stable as $$
declare
    -- The ID that the workflow's latest execution gives its saga without a key. That saga need not exist.
    latest text := unkeyed_id(list_saga_ids(namespace_id, name, null, 1) #>> '{ids,0}');
    exact text := coalesce((select id from saga where id = name), (select id from saga where id = latest));
begin
    return jsonb_build_object('ids', case
        when exact is not null then array[exact]
        when latest is null then array(
            select id from list_namespaces(namespace_id) as space,
                lateral (select id, started from saga where id = space || '/' || name offset 0) as s
            order by started desc limit 1)
        else array(
            select id from (
                select id, started from newest_sagas(workflow_of(latest), null, row_limit) where unkeyed_id(id) = latest
                union  -- a repair restores sagas in any order, so the newest need not show that there are several
                (select id, started from saga where id > latest || '~' and id < latest || '~~' and unkeyed_id(id) = latest
                 order by id limit 2)) as siblings
            order by started desc limit row_limit) end);
end $$;
