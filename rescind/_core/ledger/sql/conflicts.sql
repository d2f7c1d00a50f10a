-- Detects that an undo would remove what another saga wrote or relied on.
--
-- An effect reads and writes its resources between its `first_turn` and its `last_turn`. Storing a before-image renews
-- the first turn, so an effect that read another's write always has the higher one.
--
-- There are two kinds of conflict, and `find_conflict` looks for both when an undo begins. An undo that restores
-- earlier state (`detects_conflicts`) would overwrite a later write to the same resource. Or two sagas got the same
-- external effect, as from a get-or-create, which their `fingerprint` shows. Its prefix says where it comes from:
--
--     effect:    The tool's `effect_id`. It matches whatever the requests were, and the others only for equal requests.
--     id:        An ID that was detected in the result.
--     previous:  The previous value that a setter returned.
--     row:       A database step.
--     (none)     The whole result, if no ID was detected in it.
--
-- Start reading at `find_conflict`. Most functions before it find the candidates that it judges. They read
-- `resource_use`, which `index_resources` keeps:
--
--     use      One effect's row for one path. Its `last_turn` is 9223372036854775807 while a call is running.
--     group    A saga's uses of a path that are all cleared (absent or undone), or all not. Running calls have none.
--     covered  Not the latest use of its group. If a saga wrote a row 1,000 times, a search first sees only the last
--              write, and reads the others (`uses_in_group`) only if it needs them.
--
-- The range from `path` to `path || '~'` has the path's descendants. Each `offset 0` keeps the planner from rearranging
-- a subquery, so that it probes an index (see locks.sql), and many conditions repeat an index's definition in
-- indexes.sql. Removing either changes no result, but can make an undo read a whole table.
--
-- tests/rescind/ledger/rules/conflicts.txt states the rules.

-- A fingerprint that starts with `effect:` is a declared ID, which names the effect whatever the request was. Indexes
-- call this function, so see indexes.sql before changing it.
create or replace function is_declared_id(fingerprint text) returns boolean language sql immutable as $$
    select coalesce(starts_with(fingerprint, 'effect:'), false)
$$;

-- The resource path that stands for an effect's ID within its namespace. It is stored, in `resource_use` and
-- `purged_effect`.
create or replace function id_path(saga_id text, digest text, fingerprint text) returns text language sql stable as $$
    select left(encode(sha256(convert_to(
        split_part(saga_id, '/', 1) || case when is_declared_id(fingerprint) then '' else digest end || fingerprint,
        'utf8')), 'hex'), 16) || '/'
$$;

-- The paths under which the effect is indexed: its resources, and then the path of its ID, which `find_undone_effect`
-- expects last. A declared ID always counts as a resource, and a detected one (`id:`) only if the step declares no
-- resources. Such a step with a declared ID keeps the detected one too, which steps from before the declaration have.
create or replace function used_paths(e effect) returns text[] language plpgsql stable as $$
begin
    if e.resources is null and starts_with(e.facts ->> 'detected', 'id:') then
        return array[id_path(e.saga, e.digest, e.facts ->> 'detected'), id_path(e.saga, e.digest, e.fingerprint)];
    elsif is_declared_id(e.fingerprint) or (e.resources is null and starts_with(e.fingerprint, 'id:')) then
        return e.resources || id_path(e.saga, e.digest, e.fingerprint);
    end if;
    return e.resources;
end $$;

-- Called by `store`: return the effect with the turn at which its forward call had ended.
create or replace function with_last_turn(was effect, become effect) returns effect language plpgsql as $$
begin
    if become.state = 'intended' then
        become.last_turn := null;
    elsif become.last_turn is null or (become.state = 'applied' and was.state in ('absent', 'undone', 'resolved')) then
        become.last_turn := nextval('turn');
    end if;
    return become;
end $$;

-- The latest use in a group, whether or not it is marked as covered.
create or replace function latest_of_group(u resource_use) returns resource_use language plpgsql stable as $$
begin
    return (
        select latest from resource_use as latest where saga = u.saga and path = u.path and is_cleared = u.is_cleared
        order by last_turn desc limit 1);
end $$;

-- The turn at which a step was undone. A late attempt's doubt and its end do not move it, because a saga that began
-- after the undo would take it for the removal of its own effect.
create or replace function choose_undo_turn(e effect) returns bigint language plpgsql as $$
begin
    return coalesce(
        (select max(last_turn) from resource_use where key = e.key and saga is not null and last_turn > e.last_turn),
        case when e.state = 'undone' then nextval('turn') else e.last_turn end);
end $$;

-- Replace the effect's rows in `resource_use`. In each group, only the latest use may be uncovered, and it must be,
-- because searches start from it. The caller has locked the saga's row, and so its groups.
create or replace function index_resources(e effect) returns void language plpgsql as $$
declare
    is_running boolean := e.state in ('intended', 'undoing');
    removed resource_use;
    -- The values are key, path, last_turn, saga, is_cleared and is_covered. The second loop sets the path.
    added resource_use := row(
        e.key, null,
        case when is_running then 9223372036854775807 when known_state(e) = 'undone' then choose_undo_turn(e) else e.last_turn end,
        case when not is_running then e.saga end, e.state in ('absent', 'undone'), false);
    latest resource_use;
begin
    -- Where a removed use was the latest of its group, uncover the next latest.
    for removed in delete from resource_use where key = e.key returning * loop
        continue when removed.saga is null or removed.is_covered;
        latest := latest_of_group(removed);
        continue when latest.key is null;
        update resource_use set is_covered = false where key = latest.key and path = latest.path;
    end loop;
    for added.path in select distinct unnest(used_paths(e)) loop
        latest := case when not is_running then latest_of_group(added) end;
        added.is_covered := coalesce(latest.last_turn > added.last_turn, false);
        if latest.key is not null and not added.is_covered then
            update resource_use set is_covered = true where key = latest.key and path = latest.path;
        end if;
        insert into resource_use select added.*;
    end loop;
end $$;

-- Whether the effect exists externally, or may exist.
create or replace function may_be_applied(e effect) returns boolean language plpgsql immutable as $$
begin
    return e.state in ('applied', 'undoing', 'stuck', 'in_doubt') or has_residue(e)
        or (e.state = 'intended' and e.unproven <> '{}');
end $$;

-- Whether the effect's undo has begun or is expected. An effect that an operator has left in place stays, like a
-- committed one.
create or replace function is_undo_due(e effect) returns boolean language plpgsql stable as $$
begin
    return not has_residue(e)
        and (e.undo_try > 0 or (select state in ('unwinding', 'closed') or e.key = any (part) from saga where id = e.saga));
end $$;

-- The uses after the turn `after` that an uncovered use stands for, newest first.
create or replace function uses_in_group(latest resource_use, after bigint) returns setof resource_use
language sql stable as $$
    select (latest).* where latest.saga is null
    union all
    (select * from resource_use
     where saga = latest.saga and path = latest.path and is_cleared = latest.is_cleared and last_turn > after
     order by last_turn desc)
$$;

-- Other sagas' uses of one path after the turn `after`. The newest group comes first, and a caller may stop early. With a
-- null `saga_id`, those of all sagas.
create or replace function uses_of_path(saga_id text, wanted text, after bigint, cleared boolean)
returns table (last_turn bigint, step effect) language sql stable as $$
    select u.last_turn, found.step
    from (
        select u as latest from resource_use as u
        where path = wanted and is_cleared = cleared and not is_covered and u.last_turn > after
          and coalesce(saga <> saga_id, true)
        order by u.last_turn desc offset 0) as groups
    cross join lateral (select * from uses_in_group(latest, after) offset 0) as u
    cross join lateral (select e as step from effect as e where key = u.key offset 0) as found
    where (found.step).saga is distinct from saga_id
$$;

-- Other sagas' effects on overlapping resources that had not ended at the turn `after`. A no-op on a parent resource
-- does not rely on its children. Those that are not `cleared` include all that may be applied.
create or replace function uses_since(saga_id text, paths text[], after bigint, cleared boolean) returns setof effect
language sql stable as $$
    select e.*
    from unnest(paths) as wanted
    cross join lateral (
        select latest from unnest(path_prefixes(wanted)) as prefix cross join lateral (
            select u as latest from resource_use as u
            where path = prefix and is_cleared = cleared and not is_covered and last_turn > after
            order by last_turn desc offset 0) as above
        union all
        (select u from resource_use as u
         where path > wanted and path < wanted || '~' and is_cleared = cleared and not is_covered and last_turn > after
         order by path)
        offset 0) as groups
    cross join lateral (select * from uses_in_group(latest, after) where coalesce((latest).saga <> saga_id, true) offset 0) as u
    cross join lateral (select * from effect where key = u.key offset 0) as e
    where e.saga <> saga_id and (e.changed or length(u.path) >= length(wanted))
$$;

-- The same in any state.
create or replace function uses_since(saga_id text, paths text[], after bigint) returns setof effect
language sql stable as $$
    select e.* from unnest('{f,t}'::boolean[]) as cleared, uses_since(saga_id, paths, after, cleared) as e
$$;

-- A saga whose compensation is restoring one of the resources, or has done so since the turn `after`, as a `blocked`
-- result. A step must not rely on a value that it reads during that time.
create or replace function find_restorer(saga_id text, paths text[], after bigint) returns jsonb
language plpgsql as $$
begin
    return (
        select blocked('in_flight', e.saga) from uses_since(saga_id, paths, after) as e
        where (e.detects_conflicts or e.fingerprint is not null) and e.conflict_saga is null and e.undo_try > 0
          and (known_state(e) = 'undone' or (e.state = 'undoing' and e.undo_landing > clock_timestamp()))
        limit 1);
end $$;

-- Whether another saga compensated an ID while a step of this saga that returned it was running. That undo saw no
-- conflict, because the ID was not recorded yet. An undo that had only a last look left does not count, because
-- `find_undone_effect` has made the step prove its effect. A step has an ID path if its `used_paths` differ from its
-- `resources`.
create or replace function has_lost_shared_effect(saga_id text) returns boolean language plpgsql as $$
declare
    paths text[] := array(
        select id_path(saga, digest, fingerprint) from effect as e
        where saga = saga_id and state = 'applied' and used_paths(e) is distinct from resources);
begin
    if paths = '{}' then
        return false;
    end if;
    -- Wait for undos that are starting. Latching only shared paths keeps a long saga within the lock table.
    perform latch_paths(array(
        select wanted from unnest(paths) as wanted
        where (select count(*) from (select from resource_use where path = wanted and not is_covered order by path limit 2) as uses) > 1), false);
    return exists (
        select from effect as e, uses_since(saga_id, array[id_path(e.saga, e.digest, e.fingerprint)], e.first_turn) as other
        where e.saga = saga_id and e.state = 'applied' and used_paths(e) is distinct from e.resources
          and other.undo_try > 0 and other.conflict_saga is null
          and ((other.facts ->> 'compensated_turn')::bigint < e.first_turn) is not true
          and other.restoration ->> 'grade' is distinct from 'nothing');
end $$;

-- The undone effects that had the same request and fingerprint, with the turn at which they were undone, if recorded.
create or replace function undone_equal_calls(e effect) returns table (turn bigint, step effect) language sql stable as $$
    select (facts ->> 'undone_turn')::bigint, other from effect as other
    where known_state(other) = 'undone' and restoration is not null  -- as in the index
      and digest || coalesce(fingerprint, '') = e.digest || coalesce(e.fingerprint, '')
$$;

-- The saga that was the last to get the ID which a step has returned, if it has since compensated that effect. `wanted`
-- is the fingerprint of that ID. Purged sagas count only `with_purged`.
create or replace function find_undone_effect(saga_id text, effect_key text, wanted text, with_purged boolean)
returns jsonb language plpgsql stable as $$
declare
    e effect := known_effect(saga_id, effect_key);
    cleared boolean;
    latest_match record;
    latest_turn bigint := 0;
    undoing_saga text;
    purged purged_undo;
begin
    if not is_declared_id(wanted) then  -- a step whose ID was only found has no fingerprint
        e.fingerprint := null;
        select (step).saga, coalesce(turn, (step).first_turn) into undoing_saga, latest_turn
        from (select * from undone_equal_calls(e) order by turn desc limit 100) as latest
        where (step).facts ->> 'found_id' = wanted and (step).key <> effect_key
          and (step).restoration ->> 'grade' <> 'nothing' and split_part((step).saga, '/', 1) = split_part(saga_id, '/', 1)
        order by 2 desc limit 1;
        latest_turn := coalesce(latest_turn, 0);
    end if;
    e.fingerprint := wanted;
    if with_purged then
        select * into purged from purged_undo where path = id_path(e.saga, e.digest, wanted) and turn >= latest_turn;
        undoing_saga := coalesce(purged.saga, undoing_saga);
        latest_turn := coalesce(purged.turn, latest_turn);
    end if;
    -- The path of a detected ID can be a resource with a long history, in which a new ID would be sought in vain.
    if undoing_saga is null and not is_declared_id(wanted) and not exists (select from undone_equal_calls(e)) then
        if not exists (  -- a step that is being undone has the highest turn
            select from resource_use
            where e.resources is null and path = id_path(e.saga, e.digest, wanted) and is_cleared = false and not is_covered
              and last_turn = 9223372036854775807)
        then
            return '{"saga": null}';
        end if;
    end if;
    -- Find the latest other step with this ID, first among the cleared uses and then among the others. Each pass of the
    -- inner loop finds a match that is later than `latest_turn`, until there is none. `undoing_saga` is that match's
    -- saga if it has compensated the effect, and is null if the effect remains.
    foreach cleared in array '{t,f}'::boolean[] loop  -- an undone match bounds the search of the other uses
        loop  -- groups overlap in time, so the first match need not be the latest
            select last_turn, case
                when known_state(step) = 'undone' then (step).saga
                when (step).state = 'undoing' and (step).facts ? 'compensated_turn' then (step).saga
            end as saga into latest_match
            from uses_of_path(null, (used_paths(e))[cardinality(used_paths(e))], latest_turn, cleared)
            where (step).key <> effect_key and (step).fingerprint = wanted and is_same_effect(e, step)
              and (may_be_applied(step) or ((step).undo_try > 0 and (step).restoration ->> 'grade' <> 'nothing'))
            limit 1;
            exit when not found;
            latest_turn := latest_match.last_turn;
            undoing_saga := latest_match.saga;
        end loop;
    end loop;
    if with_purged and undoing_saga is not null then  -- a purged saga may have applied the effect again
        perform from purged_effect as other
        where path = (used_paths(e))[cardinality(used_paths(e))] and last_turn > latest_turn and fingerprint = wanted
          and (is_declared_id(wanted) or digest = e.digest)
        limit 1;
        if found then
            undoing_saga := null;
        end if;
    end if;
    return jsonb_build_object('saga', undoing_saga);
end $$;

-- The latest effects of other sagas in the namespace that have the same tool and request.
create or replace function equal_calls(e effect) returns setof effect language sql stable as $$
    select *
    from (
        select * from effect where left(digest, 15) = left(e.digest, 15) and digest = e.digest and first_turn is not null
        order by first_turn desc limit 100) as other
    where other.saga <> e.saga and split_part(other.saga, '/', 1) = split_part(e.saga, '/', 1)
$$;

-- The results of the equal calls that had not ended when the step began, and are not undone.
create or replace function list_equal_calls(saga_id text, effect_key text) returns jsonb language plpgsql stable as $$
declare
    e effect := known_effect(saga_id, effect_key);
begin
    return jsonb_build_object('results', (
        select coalesce(jsonb_agg(other.result), '[]') from equal_calls(e) as other
        where other.state in ('applied', 'undoing', 'stuck') and other.result is not null
          and greatest(other.first_turn, other.last_turn) > e.first_turn));
end $$;

-- The saga's steps that may have received the same effect after this step began, and may still have it. Each is a key,
-- and whether it has the same tool. The limit drops the least alike.
create or replace function list_later_steps(saga_id text, effect_key text) returns jsonb language sql stable as $$
    select jsonb_build_object('steps', coalesce(jsonb_agg(jsonb_build_array(key, is_same_tool)), '[]'))
    from (
        select other.key, other.tool = e.tool as is_same_tool
        from effect as e cross join lateral (
            select * from effect as step where saga = saga_id and is_in_stage(step, '{active,no_op,unresolved,residue}')
            offset 0) as other
        where e.key = effect_key and other.key <> e.key and greatest(other.first_turn, other.last_turn) > e.first_turn
        order by other.digest = e.digest desc, other.tool = e.tool desc, other.first_turn limit 100) as found
$$;

-- Whether another saga may rely on what the step's undo changes: it made an equal call, which for an upsert returns the
-- same row whether it came earlier or later, or it has used one of the step's resources since.
create or replace function has_neighbour(saga_id text, effect_key text) returns jsonb language plpgsql stable as $$
declare
    e effect := known_effect(saga_id, effect_key);
begin
    return jsonb_build_object('has_neighbour',
        exists (select from equal_calls(e) as other where may_be_applied(other))
        or exists (select from uses_since(saga_id, e.resources, e.first_turn, false) as other where may_be_applied(other)));
end $$;

-- Whether another saga has compensated the same effect, or an equal call, since the step began. What the step's lookup
-- found before the call may then have been gone when the call arrived.
create or replace function is_baseline_stale(e effect) returns boolean language plpgsql stable as $$
begin
    if is_declared_id(e.fingerprint) then
        return exists (
            select from unnest('{t,f}'::boolean[]) as cleared,  -- a step in doubt is not cleared
                uses_of_path(e.saga, id_path(e.saga, e.digest, e.fingerprint), e.first_turn, cleared)
            where known_state(step) = 'undone' and ((step).facts ->> 'undone_turn')::bigint > e.first_turn
              and (step).fingerprint = e.fingerprint);
    end if;
    return exists (
        select from (select step from undone_equal_calls(e) where turn > e.first_turn order by turn desc limit 100) as latest
        where (step).saga <> e.saga and split_part((step).saga, '/', 1) = split_part(e.saga, '/', 1));
end $$;

-- Whether two fingerprints can be those of one effect. A call has none until it reports its result, so a null matches
-- any fingerprint that is not empty. A database step's (`row:`) is the exception, because the steps that earlier
-- releases committed have none either. Two nulls give null.
create or replace function may_match(a text, b text) returns boolean language sql immutable as $$
    select coalesce(a = b, coalesce(a, b) <> '' and not starts_with(coalesce(a, b), 'row:'))
$$;

-- Whether two calls yielded one external effect. All steps that a repair has rebuilt have the same, empty digest.
create or replace function is_same_effect(a effect, b effect) returns boolean language sql immutable as $$
    select ((a.digest = b.digest and (a.digest <> '' or a.tool = b.tool))
            or (is_declared_id(a.fingerprint) and is_declared_id(b.fingerprint)))
       and (may_match(a.fingerprint, b.fingerprint)
            or a.facts ->> 'detected' = b.fingerprint or b.facts ->> 'detected' = a.fingerprint)
$$;

-- The last other saga that used a path before the effect did and is not being undone. Without one, the turn is 0.
create or replace function find_previous_use(e effect, wanted text, out previous_saga text, out turn bigint)
language plpgsql stable as $$
declare
    latest_match record;
begin
    turn := 0;
    loop  -- groups overlap in time, so the first match need not be the latest
        select last_turn, (step).saga into latest_match from uses_of_path(e.saga, wanted, turn, false)
        where last_turn < e.first_turn and may_be_applied(step) and not is_undo_due(step) and not has_residue(step)
        limit 1;
        exit when not found;
        previous_saga := latest_match.saga;
        turn := latest_match.last_turn;
    end loop;
end $$;

-- Whether the saga may share the effects of `other`, as a restart of its workflow ID. Cron runs repeat their calls.
create or replace function is_restart_of(saga_id text, other text) returns boolean language sql immutable as $$
    select position('@' in execution_of(other)) = 0 and position('@' in execution_of(saga_id)) = 0
       and is_predecessor(other, saga_id)
$$;

-- Whether `is_restart_of` can hold for any saga ID between the workflow's `lowest` and `highest`.
create or replace function may_be_restart(saga_id text, lowest text, highest text) returns boolean
language plpgsql immutable as $$
begin
    return position('@' in execution_of(saga_id)) = 0 and lowest is not null
       and (unkeyed_id(lowest) <> unkeyed_id(saga_id) or unkeyed_id(highest) <> unkeyed_id(saga_id));
end $$;

-- Tells equal calls apart in an index, such as a nightly job's, which return a new ID each time. It is -1 without an
-- ID. See indexes.sql before changing it.
create or replace function result_hash(fingerprint text, facts jsonb) returns int language plpgsql immutable as $$
begin
    return case when fingerprint <> '' then 2147483647 & hashtext(
        coalesce(case when rescind.is_declared_id(fingerprint) then facts ->> 'detected' end, fingerprint)) else -1 end;
end $$;

-- The ranges of that hash in which `is_same_effect` can hold for an equal call, unless both have a declared ID. A step
-- without a fingerprint matches every call that has an ID. Any other matches three single values: the hashes of its
-- fingerprint and of its detected ID, and the -1 of calls without an ID.
create or replace function matching_hashes(e effect) returns table (low int, high int) language sql immutable as $$
    select 0, 2147483647 where e.fingerprint is null
    union
    select hash, hash from unnest(array[e.fingerprint, e.facts ->> 'detected', null]) as one, result_hash(one, null) as hash
    where e.fingerprint is not null
$$;

-- The effects from before a restart of the workflow ID that may be the same external effect. A caller may stop early.
-- The first branch finds equal calls, and the second those with the same declared ID. The third replaces both while an
-- upgrade builds their indexes. `find_purged_restart` has the same three branches.
create or replace function restarted_effects(e effect) returns setof effect language sql stable as $$
    with indexes (are_ready) as (select has_index('effect_call') and has_index('effect_declared_id'))
    select (other).*
    from (
        select other from matching_hashes(e) cross join lateral (
            select other from effect as other
            where workflow_hash(saga, digest) = workflow_hash(e.saga, e.digest) and stage is distinct from 'cleared'
              and result_hash(fingerprint, facts) between low and high offset 0) as equal
        where (select are_ready from indexes)
        union all
        select other from effect as other
        where (select are_ready from indexes) and is_declared_id(e.fingerprint) and is_declared_id(fingerprint)
          and workflow_hash(saga, fingerprint) = workflow_hash(e.saga, e.fingerprint) and stage is distinct from 'cleared'
        union all
        select other from effect as other where not (select are_ready from indexes) and is_under(saga, workflow_of(e.saga))
        offset 0) as found
    where may_be_restart(e.saga,
        (select id from saga where is_under(id, workflow_of(e.saga)) order by id limit 1),
        (select id from saga where is_under(id, workflow_of(e.saga)) order by id desc limit 1))
      and is_restart_of(e.saga, (other).saga) and is_same_effect(e, other)
$$;

-- Earlier sagas' effects on the same resource that may be the same external effect. For each path, these sagas count:
--
-- - The last that used the path and is not being undone. Those before it do not, because it may have replaced their work.
-- - Any saga after that one whose effect an operator has left in place.
--
-- A setter's previous value (`previous:`) matches only later calls, so such a step shares nothing with earlier ones.
create or replace function shared_effects(e effect) returns setof effect language plpgsql stable as $$
begin
    if starts_with(e.fingerprint, 'previous:') then
        return;
    end if;
    return query
        select other.*
        from (
            select distinct previous.saga
            from unnest(used_paths(e)) as wanted, find_previous_use(e, wanted) as latest, lateral (
                select latest.previous_saga
                union all
                select (step).saga from uses_of_path(e.saga, wanted, latest.turn, false)
                where last_turn < e.first_turn and has_residue(step)) as previous (saga)) as earlier
        cross join lateral (
            select * from effect as step where saga = earlier.saga and is_in_stage(step, '{active,no_op,unresolved,residue}')
            offset 0) as other
        where is_same_effect(e, other);
end $$;

-- The time before which an effect must have been complete for this step's lookup to have seen it, or null if the step
-- lacks the fact `new_name`. A step that a repair has restored has lost the time at which it began.
create or replace function visible_before(e effect) returns timestamptz language plpgsql stable as $$
begin
    if (e.facts ? 'new_name') is not true then
        return null;
    end if;
    return (
        select case when event = 'begin' then at - make_interval(secs => (e.facts #>> '{new_name,lead}')::float8) end
        from journal where saga = e.saga and body ->> 'key' = e.key and body #> '{effect,first_turn}' <> 'null'
        order by n limit 1);
end $$;

-- When the effect was applied and its last attempt had ended, or null if its outcome is still unknown.
create or replace function completed_at(e effect) returns timestamptz language plpgsql stable as $$
begin
    return (
        select greatest(at, e.landing) from journal
        where saga = e.saga and body ->> 'key' = e.key and e.state not in ('intended', 'in_doubt')
          and (body -> 'effect' ? 'unproven' or body #>> '{effect,state}' = 'applied')
        order by n desc limit 1);
end $$;

-- Whether the step has created its effect again, after somebody had removed an earlier one with the same ID:
-- see _reused_names.py. The worker has listed as `replaced` the steps whose request and result it has compared.
create or replace function is_name_reused(e effect, visible timestamptz, other effect) returns boolean
language plpgsql stable as $$
begin
    if visible is null then
        return false;
    end if;
    return coalesce(completed_at(other) < visible and (e.facts #> '{new_name,replaced}' ? other.key
        or (other.digest = e.digest and e.facts #> '{new_name,generated_ids}' = '0')), false);
end $$;

-- The same for an effect of which only hashes remain. One hash covers all IDs, so it cannot show that each of two differs.
create or replace function is_purged_name_reused(e effect, visible timestamptz, other purged_effect) returns boolean
language plpgsql stable as $$
begin
    return coalesce(other.digest = e.digest
        and case e.facts #>> '{new_name,generated_ids}' when '0' then true
            when '1' then e.facts ->> 'detected' <> other.detected end
        and coalesce(other.completed, (select purged from purged_saga where id = other.saga)) < visible, false);
end $$;

-- The saga and key of the earlier effects that may be the same external effect. Any beyond the limit stay a conflict.
create or replace function list_namesakes(effect_key text) returns jsonb language sql stable as $$
    select jsonb_build_object('steps', coalesce(jsonb_agg(jsonb_build_array(saga, key)), '[]'))
    from (
        select other.saga, other.key
        from effect as e, lateral (select * from shared_effects(e) union all select * from restarted_effects(e)) as other
        where e.key = effect_key and may_be_applied(other) limit 20) as found
$$;

-- The paths of the locks that may protect an effect, found without reading the other steps.
create or replace function candidate_locks(e effect) returns setof text language plpgsql stable as $$
begin
    return query select path from locks_on_resources(e);
    if not found then
        return query select path from resource_lock where saga = e.saga;
    end if;
end $$;

-- The effects of sagas that held one of the effect's locks after it. This covers steps that declare no resources.
create or replace function uses_under_lock(e effect) returns setof effect language sql stable as $$
    select (other).*
    from (select started from saga where id = e.saga) as own (saga_started) cross join candidate_locks(e) as wanted
    cross join lateral (
        select above.* from unnest(path_prefixes(wanted)) as prefix cross join lateral (
            select saga, path from resource_lock where path = prefix and state <> 'held' and since > saga_started
            order by since desc offset 0) as above
        union all
        (select saga, path from resource_lock
         where path > wanted and path < wanted || '~' and state <> 'held' and since > saga_started order by path)
        offset 0) as l
    cross join lateral (
        select step as other from effect as step
        where saga = l.saga and l.saga <> e.saga and first_turn > e.first_turn and (e.resources is null or resources is null)
        offset 0) as later
    -- Both steps must be under the lock. The `case` skips the second test unless the first holds.
    where case when l.path in (select locks_of_effect(other)) then wanted in (select locks_of_effect(e)) end
$$;

create or replace function is_same_purged_effect(e effect, other purged_effect) returns boolean
language sql immutable as $$
    select ((e.digest = other.digest and e.digest <> '') or (is_declared_id(e.fingerprint) and is_declared_id(other.fingerprint)))
       and may_match(e.fingerprint, other.fingerprint)
$$;

-- The purged saga that was the last to use a resource before the effect did, or null.
create or replace function previous_purged_user(e effect, wanted text) returns text language plpgsql stable as $$
begin
    return (
        select previous.saga
        from (select * from purged_effect where path = wanted and last_turn < e.first_turn
              order by last_turn desc limit 1) as previous
        where previous.last_turn >= (find_previous_use(e, wanted)).turn);
end $$;

-- A purged saga that `restarted_effects` would have found, or null.
create or replace function find_purged_restart(e effect) returns text language plpgsql stable as $$
declare
    is_indexed boolean;
    visible timestamptz := visible_before(e);
begin
    if not may_be_restart(e.saga,
        (select id from purged_saga where is_under(id, workflow_of(e.saga)) order by id limit 1),
        (select id from purged_saga where is_under(id, workflow_of(e.saga)) order by id desc limit 1))
    then
        return null;
    end if;
    is_indexed := has_index('purged_effect_call') and has_index('purged_effect_declared_id');
    return (
        select (other).saga
        from (
            select other from matching_hashes(e) cross join lateral (
                select other from purged_effect as other
                where workflow_hash(saga, digest) = workflow_hash(e.saga, e.digest)
                  and result_hash(fingerprint, null) between low and high offset 0) as equal
            where is_indexed
            union all
            select other from purged_effect as other
            where is_indexed and is_declared_id(e.fingerprint) and is_declared_id(fingerprint)
              and workflow_hash(saga, fingerprint) = workflow_hash(e.saga, e.fingerprint)
            union all
            select other from purged_effect as other
            where not is_indexed and digest is not null and is_under(saga, workflow_of(e.saga))
            offset 0) as found
        where is_restart_of(e.saga, (other).saga) and is_same_purged_effect(e, other)
          and not is_purged_name_reused(e, visible, other)
        limit 1);
end $$;

-- The purged saga that an undo of the effect conflicts with, by the rules of `find_conflict`, or null.
create or replace function find_purged_conflict(e effect) returns text language plpgsql stable as $$
declare
    may_share boolean := e.fingerprint is not null or e.unproven <> '{}';
    may_share_earlier boolean := may_share and starts_with(e.fingerprint, 'previous:') is not true;
    visible timestamptz := visible_before(e);
begin
    return (
        select other.saga
        from unnest(used_paths(e)) as wanted
        cross join lateral (
            select above.* from unnest(path_prefixes(wanted)) as prefix cross join lateral (
                select * from purged_effect where path = prefix and last_turn > e.first_turn offset 0) as above
            union all
            select * from purged_effect where path > wanted and path < wanted || '~' and last_turn > e.first_turn
            offset 0) as other
        where (other.changed or length(other.path) >= length(wanted))
          and ((e.detects_conflicts and coalesce(other.fields && e.fields, true))
            or (may_share and is_same_purged_effect(e, other)))
        union all
        select other.saga
        from unnest(used_paths(e)) as wanted, previous_purged_user(e, wanted) as previous cross join lateral (
            select * from purged_effect where saga = previous and digest is not null offset 0) as other
        where may_share_earlier and is_same_purged_effect(e, other) and not is_purged_name_reused(e, visible, other)
        union all
        select restarted from find_purged_restart(e) as restarted where may_share_earlier and restarted is not null
        limit 1);
end $$;

-- The saga that an undo of the effect conflicts with, or null. The conflict is `undecided` if that saga's step is
-- running or about to be undone, and the saga made progress in the last ten seconds: waiting may then spare an
-- escalation. `find_purged_conflict` applies the same rules to purged sagas, and must change with them.
create or replace function find_conflict(e effect, out other_saga text, out undecided boolean)
language plpgsql stable as $$
declare
    -- Another saga may have got the same effect if the step has a fingerprint, or an attempt has yet to report one.
    may_share boolean := e.fingerprint is not null or e.unproven <> '{}';
    visible timestamptz := visible_before(e);
    candidate record;
    other effect;
    is_due boolean;
begin
    -- `detects_conflicts` has three values. True looks for both kinds of conflict, false for neither, and null only for
    -- a shared effect. A step whose turn is not recorded cannot be compared.
    if e.first_turn is null or not coalesce(e.detects_conflicts, may_share) then
        return;
    end if;
    for candidate in
        -- Later uses of the same resources and fields. Null `fields` mean all fields, so they overlap any others.
        -- `is_ordered` says whether the turns show which step came first.
        select later as step, later.before is not null and e.before is not null as is_ordered
        from uses_since(e.saga, e.resources, e.first_turn, false) as later
        where e.detects_conflicts and coalesce(later.fields && e.fields, true)
          and coalesce(later.last_turn > e.first_turn, true)
        union all
        -- Later steps under the same lock.
        select later, true from uses_under_lock(e) as later
        where e.detects_conflicts and coalesce(later.fields && e.fields, true)
        union all
        -- Later steps that got the same effect.
        select later, true from uses_since(e.saga, used_paths(e), e.first_turn, false) as later
        where may_share and is_same_effect(e, later)
        union all
        -- Earlier steps that got the same effect: on the same resource, or before a restart of the workflow ID.
        select shared, true from shared_effects(e) as shared where may_share
        union all
        select shared, true from restarted_effects(e) as shared
        where may_share and starts_with(e.fingerprint, 'previous:') is not true
    loop
        other := candidate.step;
        continue when not may_be_applied(other) or is_name_reused(e, visible, other);
        is_due := is_undo_due(other);
        -- An earlier effect that is being undone waits for this one, and not the other way around. Of two concurrent
        -- calls, only the before-images show which was earlier.
        continue when is_due and candidate.is_ordered and (other.first_turn > e.first_turn) is not true;
        if (other.state = 'intended' or (is_due and other.state in ('applied', 'undoing')))
            and (select last_change(s) from saga as s where id = other.saga) > now() - interval '10 seconds'
        then
            other_saga := coalesce(other_saga, other.saga);
            undecided := true;
        else  -- one effect that stays settles the matter, so the rest of the resource's history is not read
            other_saga := other.saga;
            undecided := false;
            return;
        end if;
    end loop;
    other_saga := coalesce(other_saga, find_purged_conflict(e));
end $$;

-- The later steps of other sagas on the effect's resources that have this idempotency key, which ends with a hash of
-- their effect key. This function and the next repeat the hash of `provider_key` in protocol/_keys.py.
create or replace function later_steps_with_key(e effect, call_key text) returns setof effect language sql stable as $$
    select other.* from uses_since(e.saga, e.resources, e.first_turn) as other
    where right(call_key, 32) = left(encode(sha256(convert_to(other.key, 'utf8')), 'hex'), 32)
$$;

-- For a compensation that finds a later step's marker: that step's key, and whether an operator has undone it by hand.
create or replace function find_later_step(saga_id text, effect_key text, call_key text) returns jsonb
language sql stable as $$
    select jsonb_build_object('step', (
        select jsonb_build_array(other.key, other.state = 'resolved' and other.restoration ->> 'grade' <> 'residue')
        from effect as e, lateral (
            select * from later_steps_with_key(e, call_key)
            union all
            select * from effect
            where saga = saga_id and right(call_key, 32) = left(encode(sha256(convert_to(key, 'utf8')), 'hex'), 32)) as other
        where e.key = effect_key and e.saga = saga_id limit 1))
$$;

-- Record the saga of the later step that a running compensation found in its way. `call_key` is that step's key.
create or replace function record_conflict(saga_id text, effect_key text, call_key text) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := known_effect(saga_id, effect_key);
    become effect := was;
begin
    select other.saga into become.conflict_saga from later_steps_with_key(was, call_key) as other;
    if was.state = 'undoing' and become is distinct from was then
        perform store('record_conflict', entered, entered, was, become, '{}');
    end if;
    return jsonb_build_object('saga', become.conflict_saga);
end $$;

-- Whether the saga from `record_conflict` still has an effect on the resources.
create or replace function has_recorded_conflict(e effect) returns boolean language sql stable as $$
    select e.detects_conflicts is not true and e.fingerprint is null and exists (
        select from uses_since(e.saga, e.resources, e.first_turn, false) as other
        where other.saga = e.conflict_saga and may_be_applied(other))
$$;

-- Whether the effect is stuck on a conflict with other sagas, all of which have been undone since, so that it is
-- retried.
create or replace function is_conflict_cleared(e effect) returns boolean language sql stable as $$
    select case when e.state = 'stuck' and e.conflict_saga is not null
        then (find_conflict(e)).other_saga is null and not has_recorded_conflict(e) and not awaits_decision(e) else false end
$$;

-- For a dry run: the saga that an undo of the effect would conflict with, once it has recorded this `new_name`.
create or replace function conflict_of(effect_key text, new_name jsonb) returns jsonb language sql stable as $$
    select jsonb_build_object('saga', (
        select (find_conflict(with_facts(e, jsonb_strip_nulls(jsonb_build_object('new_name', new_name))))).other_saga
        from effect as e where key = effect_key))
$$;
