-- The indexes besides the primary keys. Steps wait for the installation, so it builds only those of small tables. The
-- installer builds the others concurrently afterwards, and until then every function must be right without them.
--
-- To change an index, give it a new name, and keep the old name without a definition. The same goes for a change to a
-- function that it calls. Such a function names the schema of those that it calls, because autovacuum has no search path.
--
-- A predicate with `is [not] distinct from` keeps its index for the queries that repeat it. With outdated statistics,
-- the planner would read all of an index that seems empty, for example to find one saga's waiting requests.

create or replace function list_indexes() returns table (name text, table_name text, definition text)
language sql immutable as $$ values
    ('saga_unfinished', 'saga', $i$(id) where state in ('open', 'sealed', 'unwinding')$i$),
    ('saga_started', 'saga', '(started)'),
    ('saga_in_part', 'saga', $i$(id) where part <> '{}'$i$),
    -- Only a saga that closes is written to this index, by an update that already changes the other indexes.
    ('saga_closed', 'saga', $i$(started) where state = 'closed'$i$),
    ('saga_index_order', 'saga_index', '(term, workflow_type, status, started, saga)'),

    ('effect_stage', 'effect', '(saga, stage, seq)'),
    ('effect_for_people', 'effect', $i$(saga) where stage = 'unresolved'$i$),
    ('effect_request', 'effect', '(left(digest, 15), first_turn)'),
    ('effect_undone', 'effect', $i$((digest || coalesce(fingerprint, '')), ((facts ->> 'undone_turn')::bigint))
        where restoration is not null$i$),
    ('effect_disputed', 'effect', $i$(saga) where stage = 'residue' and facts ? 'is_disputed'$i$),

    ('resource_lock_taken', 'resource_lock', $i$(path) where state <> 'released'$i$),
    ('resource_lock_past', 'resource_lock', $i$(path, since) where state <> 'held'$i$),
    ('resource_lock_after_commit', 'resource_lock', $i$(saga) where until = 'infinity'$i$),
    -- These two are hashed, so that the planner cannot prefer the primary key and read all locks of the saga.
    ('resource_lock_name', 'resource_lock', '(hashtextextended(saga || name, 0))'),
    ('resource_lock_to_retake', 'resource_lock', $i$(hashtextextended(saga, 0)) where state is distinct from 'held'$i$),
    ('lock_request_saga', 'lock_request', '(saga)'),
    ('lock_request_path', 'lock_request', '(path, ticket)'),
    ('resource_use_latest', 'resource_use', '(path, is_cleared, last_turn) where not is_covered'),
    ('resource_use_group', 'resource_use', '(saga, path, is_cleared, last_turn) where saga is not null'),
    ('purged_effect_order', 'purged_effect', '(path, last_turn) where path is not null'),
    ('purged_effect_shared', 'purged_effect', '(saga) where digest is not null'),

    ('gate_saga', 'gate', '(saga)'),
    ('gate_waiting', 'gate', $i$(saga) where state = 'waiting'$i$),
    ('gate_pending', 'gate', $i$(until) where state is not distinct from 'waiting'$i$),
    ('gate_undo', 'gate', $i$(key) where state = 'waiting' and key like '%/undo'$i$),

    -- The sagas of a workflow ID: see names.sql.
    ('saga_name', 'saga', $i$(rescind.name_hash(id), (state = 'closed'), rescind.in_utc(started))$i$),
    ('saga_keyed', 'saga', $i$(rescind.workflow_hash(id, ''), (state = 'closed'), rescind.in_utc(started))
        where rescind.key_of(id) is not null$i$),
    ('purged_saga_name', 'purged_saga', '(rescind.name_hash(id), has_effects, rescind.in_utc(started))'),
    ('purged_saga_workflow', 'purged_saga', $i$(rescind.workflow_hash(id, ''), has_effects, rescind.in_utc(started))$i$),

    -- Their steps: see `earlier_outcomes`, `restarted_effects`, `find_purged_restart` and `find_sibling_keys`.
    ('effect_residue', 'effect', $i$(rescind.name_hash(saga)) where stage is not distinct from 'residue'$i$),
    ('effect_call', 'effect', $i$(rescind.workflow_hash(saga, digest), rescind.result_hash(fingerprint, facts))
        where stage is distinct from 'cleared'$i$),
    ('effect_declared_id', 'effect', $i$(rescind.workflow_hash(saga, fingerprint))
        where rescind.is_declared_id(fingerprint) and stage is distinct from 'cleared'$i$),
    ('purged_effect_call', 'purged_effect', '(rescind.workflow_hash(saga, digest), rescind.result_hash(fingerprint, null))'),
    ('purged_effect_declared_id', 'purged_effect', '(rescind.workflow_hash(saga, fingerprint))
        where rescind.is_declared_id(fingerprint)'),
    ('effect_sibling', 'effect', $i$(rescind.tool_hash(saga, tool), (restoration is not null or stage = 'cleared'),
        coalesce(first_turn, 9223372036854775807)) where rescind.is_sibling(saga)$i$),

    -- The indexes of versions 3 to 6 serve the steps until those above exist.
    ('effect_order', 'effect', null),
    ('resource_use_order', 'resource_use', null),
    ('effect_stage_outdated', 'effect', null),
    ('effect_undone_outdated', 'effect', null),
    ('effect_for_people_outdated', 'effect', null),
    ('effect_disputed_outdated', 'effect', null),
    ('effect_request_outdated', 'effect', null)
$$;

-- The statements that complete the indexes, in order. An interrupted build leaves an invalid index, which is replaced.
create or replace function plan_indexes() returns table (statement text, table_name text) language sql stable as $$
    select step.statement, wanted.table_name
    from rescind.list_indexes() with ordinality as wanted
    left join pg_class as c on relname = wanted.name::name and relnamespace = 'rescind'::regnamespace
    left join pg_index on indexrelid = c.oid
    cross join lateral (
        select 1, format('drop index concurrently if exists rescind.%I', name)
        where not indisvalid or (indisvalid and definition is null)
        union all
        select 2, format('create index concurrently %I on rescind.%I %s', name, table_name, regexp_replace(definition, '\s+', ' ', 'g'))
        where indisvalid is not true and definition is not null) as step (place, statement)
    order by ordinality, place
$$;

create or replace function list_missing_indexes() returns jsonb language sql stable as $$
    select jsonb_build_object('names', array(
        select name from list_indexes() where definition is not null and not has_index(name)))
$$;

do $$
declare
    planned text;
begin
    foreach planned in array array(select statement from plan_indexes() where pg_relation_size(table_name::regclass) < 1000000) loop
        execute replace(planned, ' concurrently', '');
    end loop;
end $$;
