-- install before: journal.sql
-- What remains of a purged saga, so that it is never mistaken for one that did not run.

create table if not exists purged_saga (
    id          text collate "C" primary key,
    state       text        not null,
    has_effects boolean     not null,  -- a step was still applied, or resolved with residue
    started     timestamptz not null,
    purged      timestamptz not null default clock_timestamp(),
    n           bigint      not null,  -- the length and last hash of the journal, which identify it in an export
    head        bytea       not null
);

-- The hashes that conflict detection needs of each effect that was still applied: one row per resource, or one without.
create table if not exists purged_effect (
    saga        text collate "C" not null,
    path        text collate "C",
    last_turn   bigint,
    changed     boolean not null,
    fields      text[],
    digest      text,  -- null unless another call can share the effect
    fingerprint text
);
create index if not exists purged_effect_order on purged_effect (path, last_turn) where path is not null;
create index if not exists purged_effect_shared on purged_effect (saga) where digest is not null;

create or replace function is_purged(saga_id text) returns boolean language sql stable as $$
    select exists (select from rescind.purged_saga where id = saga_id)
$$;

-- Workers of every version stop at this SQLSTATE, as after a takeover. The epoch -1 identifies a purge.
create or replace function reject_purged_saga() returns trigger language plpgsql as $$
begin
    if exists (select from rescind.purged_saga where id = new.id) then
        raise 'Saga % has finished and was purged. Nothing was changed.', new.id
            using errcode = 'RS001', detail = '-1|rescind ledger purge|' || new.id;
    end if;
    return null;
end $$;

-- It runs after the insert, which waits for a concurrent purge of the saga.
drop trigger if exists not_purged on saga;
create trigger not_purged after insert on saga for each row execute function reject_purged_saga();

create or replace function is_same_purged_effect(e effect, other purged_effect) returns boolean
language sql immutable as $$
    select e.digest = other.digest
       and coalesce(e.fingerprint = other.fingerprint, coalesce(e.fingerprint, other.fingerprint) <> '')
$$;

-- The purged saga that was the last to use a resource before the effect did, or null.
create or replace function previous_purged_user(e effect, wanted text) returns text language plpgsql stable as $$
begin
    return (
        select previous.saga
        from (select * from purged_effect where path = wanted and last_turn < e.first_turn
              order by last_turn desc limit 1) as previous
        where not exists (
            select from resource_use as u join effect as later using (key)
            where u.path = wanted and u.last_turn > previous.last_turn and u.last_turn < e.first_turn
              and later.saga <> e.saga and may_be_applied(later) and not is_undo_due(later)));
end $$;

-- The purged saga that an undo of the effect conflicts with, by the rules of `find_conflict`, or null.
create or replace function find_purged_conflict(e effect) returns text language plpgsql stable as $$
declare
    may_share boolean := e.fingerprint is not null or e.unproven <> '{}';
begin
    return (
        select other.saga
        from unnest(used_paths(e)) as wanted
        join purged_effect as other on paths_overlap(other.path, wanted) and other.last_turn > e.first_turn
        where (other.changed or length(other.path) >= length(wanted))
          and ((e.detects_conflicts and coalesce(other.fields && e.fields, true))
            or (may_share and is_same_purged_effect(e, other)))
        union all
        select other.saga
        from unnest(used_paths(e)) as wanted join purged_effect as other on other.saga = previous_purged_user(e, wanted)
        where may_share and other.digest is not null and is_same_purged_effect(e, other)
        union all
        select other.saga from purged_effect as other
        where may_share and other.digest is not null and is_same_purged_effect(e, other)
          and is_predecessor(other.saga, e.saga)
          and position('@' in execution_of(e.saga)) = 0 and position('@' in execution_of(other.saga)) = 0
        limit 1);
end $$;

-- The newest purged saga whose ledger ID, saga ID or workflow ID is `name`. A null namespace or key matches any.
create or replace function find_purged(name text, namespace_id text, saga_key text, only_applied boolean)
returns jsonb language sql stable as $$
    with recursive spaces (space) as (
        select coalesce(namespace_id, (select split_part(min(id), '/', 1) from purged_saga)) collate "C"
        union all
        select (select split_part(min(id), '/', 1) from purged_saga where id > space || '0')
        from spaces where space is not null and namespace_id is null)
    select to_jsonb(found) - 'n' - 'head'
    from spaces cross join lateral (
        select * from purged_saga where id in (name, space || '/' || name)
        union all
        select * from purged_saga
        where id > space || '/' || name || '/' and id < space || '/' || name || '0'
          and workflow_of(id) = space || '/' || name) as found
    where (saga_key is null or key_of(id) = saga_key) and (not only_applied or (has_effects and state = 'committed'))
    order by started desc limit 1
$$;

create or replace view purged_sagas as
select id, state, has_effects, started, purged, n, encode(head, 'hex') as head from purged_saga;

select grant_to_workers('find_purged');
