-- The lock functions that workers and operators call. `Ledger` describes their options.

create or replace function acquire(saga_id text, caller_epoch int, request_id text, options jsonb) returns jsonb
language plpgsql as $$
declare
    entered saga := enter_in_step(saga_id, caller_epoch);
    this saga := entered;
    locks jsonb := options -> 'locks';
    take boolean := (options ->> 'take')::boolean;
    blocker jsonb;
    names jsonb;
begin
    if this.state <> 'open' or exists (select from effect where key = request_id and fenced) then
        return null;  -- nothing to wait for: `begin` rejects or replays the step
    end if;
    blocker := admit_execution(saga_id, options ->> 'replaces');
    if blocker is not null then
        return blocker;
    end if;
    perform latch_paths(json_keys(locks), true);
    blocker := find_lock_blocker(saga_id, request_id, json_keys(locks));
    this.min_version := greatest(this.min_version, 5);
    if blocker is null and take then
        names := grant_locks(saga_id, request_id, locks);
        if names is not null then
            perform store('lock', entered, this, null, null, jsonb_build_object('locked', names));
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
        case when nothing_stands(saga_id) and not exists (select from saga where id = saga_id and state <> 'open')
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
    forced text[] := array(  -- declared locks are restored even if nothing was lost
        select body ->> 'path' from journal where saga = saga_id and event = 'force_release' and was.key is null);
    names jsonb := grant_locks(saga_id, request_id, (options -> 'locks') - forced);
begin
    if was.key is not null and was.resources is null and options ? 'resources' then
        become.resources := json_texts(options -> 'resources');
        become.detects_conflicts := options ->> 'detects_conflicts';
        become.first_turn := coalesce(was.first_turn, nextval('turn'));
    end if;
    if names is not null or become is distinct from was then
        this.min_version := greatest(this.min_version, case when names is not null then 5 end);
        perform store('lock', entered, this, was, become, jsonb_build_object('locked', names, 'restored', true));
    end if;
    return jsonb_build_object('restored', names is not null);
end $$;

-- The row is deleted, so that a retry of a stuck step does not quarantine the resource again.
drop function if exists force_release(text, text, text, text);
create or replace function force_release(saga_id text, lock_path text, author jsonb, why text) returns jsonb
language plpgsql as $$
declare
    entered saga := known_saga(saga_id);
    released text;
begin
    delete from resource_lock where saga = saga_id and path = lock_path and state <> 'released'
    returning name into released;
    if released is not null then
        perform store('force_release', entered, entered, null, null,
            author || jsonb_build_object('forced', released, 'path', lock_path, 'why', why));
    end if;
    return jsonb_build_object('released', released is not null);
end $$;

create or replace view locks as
select name as resource, path, saga, state, since, null::bigint as ticket
from resource_lock where state <> 'released' and coalesce(until > now(), true)
union all
select name, path, saga, 'waiting', since, ticket from lock_request where expires > now();

-- Holders, oldest first, then waiters in queue order. With `wanted`, those that overlap it in any namespace.
create or replace function list_locks(prefix text, wanted text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('locks', coalesce(jsonb_agg(to_jsonb(found) || jsonb_build_object(
        'saga_state', (select state from saga where id = found.saga),
        'blocked_by', case when state = 'waiting'
            then find_holder(saga, array[path], ticket = 0) -> 'saga' end
    ) order by ticket nulls first, since, path), '[]'))
    from (
        select * from locks
        where case when wanted is null then starts_with(saga, prefix) else paths_overlap(path, wanted) end
        order by ticket nulls first, since, path limit row_limit) as found
$$;

select grant_to_workers('acquire', 'poll_request', 'withdraw_request', 'restore_locks', 'force_release', 'list_locks');
