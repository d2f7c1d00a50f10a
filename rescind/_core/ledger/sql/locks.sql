-- Resource locks. Only a transaction that has locked a saga's row changes that saga's locks and requests, so a waiter
-- takes a free lock itself. A `locks` parameter maps paths to names, which may be encrypted. A lock can have several
-- paths (see `list_lock_paths` in _values.py). Their rows have the same name, and are released together.
--
-- A row of `resource_lock` is in one of these states. `grant_locks` sets the first, and `update_locks` the others:
--
--     held         The saga has the lock. `promote` sets `until` to 'infinity' if it is to outlast the commit.
--     quarantined  The saga has ended with an unresolved step on the resource. Only another saga's undo may pass.
--     draining     The saga has ended, but an attempt can still take effect `until` its deadline.
--     released     The lock is free. The row stays, because an undo takes the lock again.
--
-- A resource lock lasts across transactions. A latch is a PostgreSQL advisory lock that lasts for one. To grant a lock,
-- a transaction locks its saga's row, latches the paths, looks for a blocker and then calls `grant_locks`, in that
-- order. Only a repair skips the latch and the search. journal.sql has the other rules for a write.
--
-- tests/rescind/ledger/rules/locks.txt states the rules.

-- Resource paths, which locks and conflict detection share ------------------------------------------------------------

-- A path has 16 hexadecimal digits and a slash for each segment of the resource's name (see `to_resource_path` in
-- _values.py), so the ledger compares names without reading them.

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

-- Whether one path equals or contains the other. To search a table, use `overlapping_ranges` instead.
create or replace function paths_overlap(indexed text, path text) returns boolean language sql immutable as $$
    select indexed = any (path_prefixes(path)) or (indexed > path collate "C" and indexed < (path || '~') collate "C")
$$;

-- The ranges of the paths that overlap one: each ancestor, and the path with its descendants.
--
-- A join on `paths_overlap` lets the planner read a whole table. The functions here and in conflicts.sql instead probe an
-- index once per range, in a lateral subquery whose OFFSET keeps the planner from rearranging it. They are inlined.
create or replace function overlapping_ranges(wanted text) returns table (low text, high text) language sql immutable as $$
    select prefix, case prefix when wanted then prefix || '~' else prefix end from unnest(path_prefixes(wanted)) as prefix
$$;

create or replace function overlapping_locks(wanted text) returns setof resource_lock language sql stable as $$
    select l.* from overlapping_ranges(wanted) cross join lateral (
        select * from resource_lock where path between low and high and state <> 'released' order by path offset 0) as l
$$;

create or replace function overlapping_requests(wanted text) returns setof lock_request language sql stable as $$
    select r.* from overlapping_ranges(wanted) cross join lateral (
        select * from lock_request where path between low and high and expires > now() order by path offset 0) as r
$$;

-- The saga's locks that overlap one of the paths, in any state.
create or replace function own_locks(saga_id text, paths text[]) returns setof resource_lock language sql stable as $$
    select l.* from unnest(paths) as wanted, overlapping_ranges(wanted) cross join lateral (
        select * from resource_lock where saga = saga_id and path between low and high offset 0) as l
$$;

-- Serialize this transaction with those that use an overlapping path, if either is exclusive. The ancestors of a path
-- are only latched as shared, so that its siblings do not wait. To rule out database deadlocks, the latches are taken
-- in the order of their IDs. So call this only once per transaction, and after locking the saga's row.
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
    if this.state = 'committed' then
        return exists (
            select from unnest(this.part) as listed where (select stage_of(e) from effect as e where key = listed) = 'active');
    end if;
    return exists (select from effect as e where saga = this.id and stage = 'active' and stage_of(e) = 'active');
end $$;

-- Whether the step's compensation has returned, and its undo only waits to see whether the effect appears late. That
-- lookup needs no lock. If the compensation is to be called again, the fact `undo` is removed first.
-- A step that has been stuck since may have an effect, so its retries keep the locks.
create or replace function awaits_last_look(e effect) returns boolean language sql immutable as $$
    select (e.state = 'undoing' and e.facts ?& '{compensated_turn,undo}' and not e.facts ? 'was_stuck') is true
$$;

-- Like `has_active_effects`, but without the steps of a rollback that only await their last look.
create or replace function needs_locks(this saga) returns boolean language plpgsql stable as $$
begin
    if this.state <> 'unwinding' then
        return has_active_effects(this);
    end if;
    return exists (
        select from effect as e
        where saga = this.id and stage = 'active' and stage_of(e) = 'active' and not awaits_last_look(e));
end $$;

-- Holders and the queue -----------------------------------------------------------------------------------------------

-- Whether the saga holds the path or one of its ancestors.
create or replace function holds_lock(saga_id text, wanted text) returns boolean language plpgsql stable as $$
begin
    return exists (
        select from unnest(path_prefixes(wanted)) as prefix
        where (select state from resource_lock where saga = saga_id and path = prefix) = 'held');
end $$;

-- Whether the saga has yet to take some of its declared locks. After a forced release it continues without them.
create or replace function lacks_locks(saga_id text, paths text[]) returns boolean language plpgsql stable as $$
begin
    return exists (select from unnest(paths) as path where not holds_lock(saga_id, path))
        and not exists (select from journal where saga = saga_id and event = 'force_release');
end $$;

-- The first lock of another saga that overlaps one of the paths, as a `blocked` result. An undo passes a quarantine,
-- because the quarantined step may be waiting for that undo.
create or replace function find_holder(saga_id text, paths text[], for_undo boolean) returns jsonb
language plpgsql stable as $$
begin
    return (
        select blocked(case l.state when 'quarantined' then l.state else 'locked' end, l.saga, wanted)
        from unnest(paths) as wanted, overlapping_locks(wanted) as l
        where l.saga <> saga_id and (l.state <> 'quarantined' or not for_undo)
          and coalesce(l.until > now(), true) and not holds_lock(saga_id, wanted)
        order by l.state <> 'quarantined', l.since limit 1);
end $$;

-- The sagas that wait for this one, directly or through others: for a lock or, with `queued`, behind a request too.
create or replace function waiting_for(saga_id text, queued boolean) returns text[] language plpgsql stable as $$
begin
    return array(
        with recursive reached (saga, is_start) as (
            select saga_id collate "C", true
            union
            select r.saga, false
            from reached cross join lateral (
                -- A held lock gets the ticket -1, so that it is ahead of every request.
                select path, -1 as ticket from resource_lock where saga = reached.saga and state is not distinct from 'held'
                union all
                select path, ticket from lock_request where saga = reached.saga and queued and expires > now()
            ) as ahead
            cross join overlapping_requests(ahead.path) as r
            where r.ticket > ahead.ticket and r.saga <> reached.saga)
        select saga from reached where not is_start);
end $$;

-- Whether the saga is in a cycle of waiters and must give way. Every member computes the same victim, so the search
-- needs no lock: the newest request, sparing undos and sagas that are past an irreversible step.
create or replace function is_deadlock_victim(saga_id text, request_id text) returns boolean
language plpgsql stable as $$
declare
    waiters text[] := waiting_for(saga_id, false);
begin
    if saga_id <> all (waiters) then
        return false;
    end if;
    return (
        with recursive cycle_edge (waiter, request, ticket, holder) as (
            select null::text collate "C", null::text collate "C", null::bigint, saga_id collate "C"
            union
            select r.saga, r.request, r.ticket, l.saga
            from cycle_edge
            join lock_request as r on r.saga = cycle_edge.holder and r.expires > now()
            cross join overlapping_locks(r.path) as l
            where l.state = 'held' and l.saga <> r.saga and l.saga = any (waiters))
        select waiter = saga_id and request = request_id
        from cycle_edge where waiter is not null
        -- False sorts first. So an undo (ticket 0) is chosen last, and a saga with an irreversible step just before it.
        order by ticket = 0, exists (
            select from effect
            where saga = waiter and state in ('intended', 'applied', 'in_doubt') and changed and permanent
        ), ticket desc
        limit 1);
end $$;

-- Why a request cannot be granted now, or null. `ahead` counts the other sagas that go first, up to 100.
create or replace function find_lock_blocker(saga_id text, request_id text, paths text[]) returns jsonb
language plpgsql stable as $$
declare
    blocker jsonb := find_holder(saga_id, paths, false);
    own_ticket bigint := (select min(ticket) from lock_request where saga = saga_id and request = request_id);
    is_holder boolean := exists (  -- `=` would allow a scan of all of resource_lock_taken
        select from resource_lock where saga = saga_id and state is not distinct from 'held');
    passable_sagas text[];
    earlier_request record;
    ahead int := 0;
begin
    if blocker ->> 'reason' is not distinct from 'locked' and is_holder and is_deadlock_victim(saga_id, request_id) then
        return blocker || '{"reason": "deadlock"}';
    end if;
    -- Go through the sagas that are ahead in the queue. If there is no blocker yet, the first that cannot be passed
    -- becomes the blocker. The sagas after the blocker are only counted.
    for earlier_request in
        select saga, min(wanted) as path
        from (
            select r.saga, r.ticket, wanted
            from unnest(paths) as wanted, overlapping_requests(wanted) as r
            where r.saga <> saga_id and (own_ticket is null or r.ticket < own_ticket)
              and not (is_holder and holds_lock(saga_id, wanted))
            limit case when blocker is not null or not is_holder then 200 end  -- only passing needs the whole queue
        ) as queue
        group by saga order by min(ticket)
    loop
        if blocker is not null then
            ahead := ahead + 1;
            exit when ahead = 100;
            continue;
        end if;
        -- Queueing behind a saga that waits for this one would be a deadlock, so a holder passes it.
        passable_sagas :=
            coalesce(passable_sagas, case when is_holder then waiting_for(saga_id, true) else '{}' end);
        if earlier_request.saga <> all (passable_sagas) then
            blocker := blocked('queued', earlier_request.saga, earlier_request.path);
        end if;
    end loop;
    return blocker || jsonb_build_object('ahead', ahead);
end $$;

-- Add a request to the queue, or renew its lease. Return whether it is new. An undo gets the ticket 0, which goes
-- first.
create or replace function enqueue(saga_id text, request_id text, locks jsonb) returns boolean
language plpgsql as $$
declare
    lease_end timestamptz := in_seconds(case request_id when 'undo' then 15 else 60 end);
    new_ticket bigint;
begin
    update lock_request set expires = lease_end where saga = saga_id and request = request_id;
    if found then
        return false;
    end if;
    new_ticket := case request_id when 'undo' then 0 else nextval('turn') end;
    insert into lock_request (saga, request, path, name, ticket, expires)
    select saga_id, request_id, key, value, new_ticket, lease_end
    from jsonb_each_text(locks) where not holds_lock(saga_id, key);
    return found;
end $$;

-- End a request by granting its locks. Return the newly locked names for the journal, or null. This does not look for
-- other holders, which the caller must have done under `latch_paths`.
create or replace function grant_locks(saga_id text, request_id text, locks jsonb) returns jsonb
language plpgsql as $$
declare
    locked_names jsonb;
begin
    delete from lock_request where saga = saga_id and request = request_id;
    with granted as (
        insert into resource_lock (saga, path, name, state)
        select saga_id, key, value, 'held' from jsonb_each_text(locks) where not holds_lock(saga_id, key)
        on conflict (saga, path) do update set state = 'held', since = clock_timestamp(), until = null
        returning name)
    select jsonb_agg(distinct name) into locked_names from granted;
    return locked_names;
end $$;

-- All rows of the locks that the saga has on the effect's resources.
create or replace function locks_on_resources(e effect) returns setof resource_lock language sql stable as $$
    select l.*
    from (select distinct name from own_locks(e.saga, e.resources)) as own cross join lateral (
        select * from resource_lock
        where hashtextextended(saga || name, 0) = hashtextextended(e.saga || own.name, 0) offset 0) as l
    where l.saga = e.saga and l.name = own.name
$$;

-- The paths of the saga's locks that protect an effect. An effect that declares none of the locked resources may have
-- changed any that no other step accounts for.
create or replace function locks_of_effect(e effect) returns setof text language plpgsql stable as $$
begin
    return query select path from locks_on_resources(e);
    if not found then
        return query
            select path from resource_lock where saga = e.saga and name not in (
                select l.name from effect as other, own_locks(e.saga, other.resources) as l where other.saga = e.saga);
    end if;
end $$;

-- The locks that the undo of an effect must retake, or null. Without an effect, those of the whole saga.
create or replace function locks_to_retake(saga_id text, e effect default null) returns jsonb
language plpgsql stable as $$
begin
    -- Usually there are none. The hash and the `is distinct from` match the index resource_lock_to_retake.
    if not exists (
        select from (
            select saga from resource_lock
            where hashtextextended(saga, 0) = hashtextextended(saga_id collate "C", 0) and state is distinct from 'held'
            offset 0) as l
        where saga = saga_id
    ) then
        return null;
    elsif e.key is null then
        return (select jsonb_object_agg(path, name) from resource_lock where saga = saga_id and state is distinct from 'held');
    end if;
    return (
        select jsonb_object_agg(path, name)
        from locks_of_effect(e) as wanted cross join lateral (
            select * from resource_lock where saga = saga_id and path = wanted offset 0) as l
        where state <> 'held');
end $$;

-- Queue an undo and return its blocker, or return null if `grant_locks(saga_id, 'undo', locks)` may follow in this
-- transaction. `resources` are latched too.
create or replace function queue_undo(saga_id text, locks jsonb, resources text[] default null) returns jsonb
language plpgsql as $$
declare
    blocker jsonb;
begin
    perform latch_paths(json_keys(locks) || resources, true);
    blocker := find_holder(saga_id, json_keys(locks), true);
    if blocker is not null then
        perform enqueue(saga_id, 'undo', locks);
    end if;
    return blocker || jsonb_build_object('name', locks -> (blocker ->> 'path'));
end $$;

-- Whether an operator has stopped the effect's saga and kept the effect.
create or replace function is_kept(e effect) returns boolean language sql immutable as $$
    select coalesce(e.facts ? 'is_kept', false)
$$;

-- Whether a committed saga still holds its locks, because its workflow has not left the block.
create or replace function keeps_locks(this saga) returns boolean language plpgsql stable as $$
begin
    return this.state = 'committed' and exists (select from resource_lock where saga = this.id and until = 'infinity');
end $$;

-- Called by `store`: drop the requests that have ended, and release or quarantine the locks of a saga that has nothing
-- left to do. Return the changes for the journal.
create or replace function update_locks(this saga, become effect) returns jsonb language plpgsql as $$
declare
    names_by_state jsonb;
begin
    delete from lock_request
    where saga = this.id
      and (request = become.key or this.state = 'closed' or (this.state <> 'open' and request <> 'undo'));
    if this.state in ('open', 'sealed') then
        return '{}';
    elsif not exists (select from resource_lock where saga = this.id) or needs_locks(this) or keeps_locks(this) then
        return '{}';
    end if;
    -- `kept` has the paths that still protect an effect: an unresolved one quarantines its paths, and one with an
    -- attempt in flight drains them. All other paths are released.
    with kept as (
        select path, bool_or(e.state in ('stuck', 'in_doubt')) as is_unresolved, max(e.landing) as landing
        from effect as e, locks_of_effect(e) as path
        where e.saga = this.id
          and (e.state in ('stuck', 'in_doubt') or ((e.state = 'applied' or is_kept(e)) and e.landing > now()))
        group by path
    ), wanted as (
        select l.path, case when not is_unresolved then landing end as until,
            case is_unresolved when true then 'quarantined' when false then 'draining' else 'released' end as state
        from resource_lock as l left join kept on kept.path = l.path where l.saga = this.id
    ), changed as (
        update resource_lock as l set state = wanted.state, until = wanted.until from wanted
        where l.saga = this.id and l.path = wanted.path
          and (l.state, l.until) is distinct from (wanted.state, wanted.until)
        returning l.state, l.name)
    select jsonb_object_agg(state, names) into names_by_state
    from (select state, jsonb_agg(distinct name) as names from changed group by state) as grouped;
    return coalesce(names_by_state, '{}');
end $$;

-- Calls of workers and operators; `Ledger` describes their options ----------------------------------------------------

-- Request locks, all or none. Return null if the caller need not wait, and otherwise a `blocked` result. With the
-- option `take`, free locks are granted here. Without it, the step's `begin` takes them.
create or replace function acquire(saga_id text, caller_epoch int, request_id text, options jsonb) returns jsonb
language plpgsql as $$
declare
    entered saga := enter_in_sync(saga_id, caller_epoch);
    this saga := entered;
    locks jsonb := options -> 'locks';
    takes_locks boolean := (options ->> 'take')::boolean;
    blocker jsonb;
    locked_names jsonb;
begin
    if this.state <> 'open' or exists (select from effect where key = request_id and fenced) then
        return null;  -- nothing to wait for: `begin` rejects or replays the step
    end if;
    this.labels := coalesce(this.labels, nullif(options -> 'labels', 'null'));
    blocker := admit_execution(saga_id, options ->> 'replaces');
    if blocker is not null then
        if this is distinct from entered and blocker ->> 'reason' = 'predecessor' then
            perform store('lock_wait', entered, this, null, null, jsonb_build_object('blocked_by', blocker -> 'saga'));
        end if;
        return blocker;
    end if;
    perform latch_paths(json_keys(locks), true);
    blocker := find_lock_blocker(saga_id, request_id, json_keys(locks));
    this.min_version := greatest(this.min_version, 5);
    if blocker is null and takes_locks then
        locked_names := grant_locks(saga_id, request_id, locks);
        if locked_names is not null then
            perform store('lock', entered, this, null, null, jsonb_build_object('locked', locked_names));
        end if;
    elsif blocker is null then  -- a step keeps its position until it begins
        update lock_request set expires = in_seconds(60) where saga = saga_id and request = request_id;
    elsif enqueue(saga_id, request_id, locks) then
        perform store('lock_wait', entered, this, null, null, jsonb_build_object('blocked_by', blocker -> 'saga'));
        blocker := find_lock_blocker(saga_id, request_id, json_keys(locks));  -- the request may close a cycle
    end if;
    return blocker;
end $$;

-- What `acquire` would wait for. This function writes nothing, so that waiters can poll it.
create or replace function poll_request(saga_id text, request_id text) returns jsonb language sql stable as $$
    select coalesce(
        case when is_nothing_outstanding(saga_id) and not exists (select from saga where id = saga_id and state <> 'open')
            then find_predecessor(saga_id) end,
        find_lock_blocker(
            saga_id, request_id, array(select path from lock_request where saga = saga_id and request = request_id)))
$$;

create or replace function withdraw_request(saga_id text, request_id text) returns jsonb language plpgsql as $$
begin
    perform known_saga(saga_id);
    delete from lock_request where saga = saga_id and request = request_id;
    return jsonb_build_object('withdrawn', found);
end $$;

-- Record locks and resources that the ledger has lost. This never waits: another holder is from before the loss, and
-- recovery releases it.
create or replace function restore_locks(saga_id text, request_id text, options jsonb) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, -1);
    this saga := entered;
    was effect := find_effect(saga_id, request_id);
    become effect := was;
    locks jsonb := coalesce(case when was.key is null then options -> 'declared' end, options -> 'locks');
    -- Declared locks are restored even if nothing was lost, so those that an operator has released must be left out.
    force_released_paths text[] := array(
        select listed.key from journal join jsonb_each(locks) as listed on listed.value = locks -> (body ->> 'path')
        where saga = saga_id and event = 'force_release' and was.key is null);
    locked_names jsonb := grant_locks(saga_id, request_id, locks - force_released_paths);
begin
    if was.key is not null and was.resources is null and options ? 'resources' then
        become.resources := json_texts(options -> 'resources');
        become.detects_conflicts := options ->> 'detects_conflicts';
        become.first_turn := coalesce(was.first_turn, nextval('turn'));
    end if;
    if locked_names is not null or become is distinct from was then
        this.min_version := greatest(this.min_version, case when locked_names is not null then 5 end);
        perform store('lock', entered, this, was, become, jsonb_build_object('locked', locked_names, 'restored', true));
    end if;
    return jsonb_build_object('restored', locked_names is not null);
end $$;

-- Take a lock, with all its paths, from a saga. The rows are deleted, so that a retry of a stuck step does not
-- quarantine the resource again.
create or replace function force_release(saga_id text, lock_path text, author jsonb, why text) returns jsonb
language plpgsql as $$
declare
    entered saga := known_saga(saga_id);
    lock_name text :=
        (select name from resource_lock where saga = saga_id and path = lock_path and state <> 'released');
begin
    if lock_name is not null then
        delete from resource_lock where saga = saga_id and name = lock_name;
        perform store('force_release', entered, entered, null, null,
            author || jsonb_build_object('forced', lock_name, 'path', lock_path, 'why', why));
    end if;
    return jsonb_build_object('released', lock_name is not null);
end $$;

-- One row for each lock that is held or requested, with one of its paths.
create or replace view locks as
select name as resource, min(path) as path, saga, state, min(since) as since, null::bigint as ticket
from resource_lock where state <> 'released' and coalesce(until > now(), true) group by saga, name, state
union all
select name, min(path), saga, 'waiting', min(since), ticket
from lock_request where expires > now() group by saga, name, ticket;

-- The saga that holds what a row of `locks` waits for, or null.
create or replace function find_request_holder(saga_id text, resource text, queued bigint) returns jsonb
language sql stable strict as $$
    select find_holder(
        saga_id, array(select path from lock_request where saga = saga_id and name = resource), queued = 0) -> 'saga'
$$;

-- Holders, oldest first, then waiters in queue order. With `wanted`, which has paths separated by spaces, those that
-- overlap one of them in any namespace.
create or replace function list_locks(prefix text, wanted text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('locks', coalesce(jsonb_agg(to_jsonb(found) || jsonb_build_object(
        'saga_state', (select state from saga where id = found.saga),
        'blocked_by', find_request_holder(saga, resource, ticket)
    ) order by ticket nulls first, since, path), '[]'))
    from (
        select * from locks
        where case when wanted is null then starts_with(saga, prefix) else (saga, resource) in (
            select l.saga, l.name
            from unnest(string_to_array(wanted, ' ')) as one join (
                select saga, name, path from resource_lock where state <> 'released'
                union all
                select saga, name, path from lock_request) as l on paths_overlap(l.path, one)) end
        order by ticket nulls first, since, path limit row_limit) as found
$$;

-- The saga that holds a lock for which an undo of this saga would wait.
create or replace function undo_lock_holder(saga_id text) returns jsonb language sql stable as $$
    select jsonb_build_object('saga', find_holder(saga_id, json_keys(locks_to_retake(saga_id)), true) ->> 'saga')
$$;
