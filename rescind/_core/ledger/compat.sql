-- The functions that only older workers call. Nothing in the other scripts depends on them.
--
-- To remove one, raise `first` in `serves`, so that those workers do not start,
-- and drop it in that version's migration.
--
--   Release  Ledger version  Remove its functions when
--   0.1.0    3               `first` is 4 or more
--   0.2.0    4               `first` is 5 or more
--   0.3.0    5               `first` is 6 or more
--   0.4.0    6               `first` is 7 or more

-- Until `first` is 4 --------------------------------------------------------------------------------------------------

-- Called by 0.1.0 at startup, which requires exactly this result.
create or replace function version() returns jsonb language sql immutable as $$
    select '{"version": 3}'::jsonb
$$;

-- Until `first` is 5 --------------------------------------------------------------------------------------------------

-- 0.1.0 and 0.2.0 treat this SQLSTATE as temporary, so Temporal retries until a current worker gets the activity.
create or replace function reject_old_worker(saga_id text) returns void language plpgsql as $$
begin
    if (select min_version from saga where id = saga_id for no key update) > 4 then
        raise 'Saga % needs a worker with Rescind 0.3.0 or later; upgrade this worker', saga_id using errcode = '55000';
    end if;
end $$;

-- The same for a decision, whose author those releases cannot verify.
create or replace function reject_unverified(saga_id text) returns void language plpgsql as $$
begin
    if (requires_proof(split_part(saga_id, '/', 1)) -> 'required')::boolean then
        raise 'Decisions in this namespace need a verified identity; upgrade to Rescind 0.3.0 or later'
            using errcode = '55000';
    end if;
end $$;

create or replace function unverified(who text) returns jsonb language sql immutable as $$
    select jsonb_build_object('who', who, 'identity', 'unverified')
$$;

-- Called by 0.1.0 and 0.2.0.
create or replace function begin(
    saga_id text, caller_epoch int, effect_key text, place int[], tool_name text, tool_version int,
    tool_repeat text, request_digest text, request_body jsonb, ttl float8, run text, approval jsonb
) returns jsonb language plpgsql as $$
begin
    perform reject_old_worker(saga_id);
    perform note_earlier_release(split_part(saga_id, '/', 1));
    return rescind.begin(saga_id, caller_epoch, effect_key, place, tool_name, tool_version, tool_repeat,
        request_digest, request_body, ttl, run, approval, '{}');
end $$;

-- Called by 0.1.0 and 0.2.0.
create or replace function remember(
    saga_id text, caller_epoch int, effect_key text, attempt_n int, before_image jsonb
) returns jsonb language sql as $$
    select remember(saga_id, caller_epoch, effect_key, attempt_n, before_image, '{}')
$$;

-- Called by 0.1.0 and 0.2.0.
create or replace function finish(
    saga_id text, effect_key text, place int[], attempt_n int, attempt_outcome text, result_body jsonb,
    attempt_changed boolean, attempt_found boolean, late float8, error_text text
) returns jsonb language sql as $$
    select finish(saga_id, effect_key, place, attempt_n, attempt_outcome, result_body, attempt_changed, attempt_found,
        late, error_text, '{}')
$$;

-- Called by 0.1.0 and 0.2.0.
create or replace function fence(saga_id text, caller_epoch int, effect_key text, place int[]) returns jsonb
language plpgsql as $$
begin
    perform reject_old_worker(saga_id);
    return fence(saga_id, caller_epoch, effect_key, place, '{}');
end $$;

-- Called by 0.1.0 and 0.2.0.
create or replace function undo_begin(
    saga_id text, caller_epoch int, effect_key text, place int[], ttl float8, whole boolean
) returns jsonb language plpgsql as $$
declare
    answer jsonb;
begin
    perform reject_old_worker(saga_id);
    answer := undo_begin(saga_id, caller_epoch, effect_key, place, ttl, whole, '{}');
    if answer ->> 'conflict' is not null then
        raise 'The undo of % conflicts with another saga, which needs a worker with Rescind 0.3.0 or later', effect_key
            using errcode = '55000';
    end if;
    return case answer ->> 'answer' when 'blocked' then '{"answer": "busy", "wait": 1}' else answer end;
end $$;

-- Called by 0.1.0 and 0.2.0.
create or replace function claim(
    saga_id text, caller_epoch int, who text, extent text, why text, keys text[], agreed text
) returns jsonb language plpgsql as $$
begin
    perform reject_old_worker(saga_id);
    if extent <> 'unfinished' then
        perform reject_unverified(saga_id);
    end if;
    return claim(saga_id, caller_epoch, who, extent, why, keys, agreed, '{}');
end $$;

-- Called by 0.1.0 and 0.2.0. They retry after the error, whereas a hidden saga would fail the undo.
create or replace function outline(saga_id text) returns jsonb language plpgsql as $$
begin
    perform reject_old_worker(saga_id);
    return outline(saga_id, '{}');
end $$;

-- Called by 0.1.0 and 0.2.0. They see only the sagas that they can recover.
create or replace function looked_at(ids text[]) returns jsonb language sql stable as $$
    select looked_at(array(select id from saga where id = any (ids) and coalesce(min_version, 0) <= 4), '{}')
$$;

-- Called by 0.1.0 and 0.2.0. They see only the sagas that they can recover.
create or replace function sweep(namespace_id text, after text, row_limit int) returns jsonb
language sql stable as $$
    select looked_at(array(select unfinished_ids(namespace_id, after, row_limit, 4)), '{}')
$$;

-- Called by 0.1.0 and 0.2.0. They call it before every operator decision.
create or replace function open_effects(saga_id text, row_limit int) returns jsonb language plpgsql as $$
begin
    perform reject_old_worker(saga_id);
    return open_effects(saga_id, row_limit, '{}');
end $$;

-- Called by 0.1.0 and 0.2.0.
create or replace function resolve(
    saga_id text, caller_epoch int, effect_key text, verdict text, who text, note text, result_body jsonb,
    word text, seen jsonb
) returns jsonb language plpgsql as $$
begin
    perform reject_unverified(saga_id);
    return resolve(saga_id, caller_epoch, effect_key, verdict, who, note, result_body, word, seen, unverified(who), '{}');
end $$;

-- Called by 0.1.0 and 0.2.0.
create or replace function decide(
    saga_id text, caller_epoch int, effect_key text, seen_digest text, verdict text, who text, note text, word text
) returns jsonb language plpgsql as $$
begin
    perform reject_unverified(saga_id);
    return decide(saga_id, caller_epoch, effect_key, seen_digest, verdict, who, note, word, unverified(who));
end $$;

-- Called by 0.1.0 and 0.2.0. They list a workflow's sagas for `once`, so a purged saga with effects is included.
create or replace function list_sagas(prefix text, row_limit int) returns jsonb language sql stable as $$
    select jsonb_build_object('sagas', (list_sagas(prefix, row_limit, '{}') -> 'sagas') || coalesce(jsonb_agg(found), '[]'))
    from (
        select id, state, 0 as epoch, null as owner, 1 as effects, 1 as standing, started from purged_saga
        where prefix like '%/%/' and id > prefix and id < left(prefix, -1) || '0' and workflow_of(id) = left(prefix, -1)
          and state = 'committed' and has_effects
        order by started desc limit 1) as found
$$;

-- Until `first` is 6 --------------------------------------------------------------------------------------------------

-- Called by 0.1.0, 0.2.0 and 0.3.0.
create or replace function settle(
    saga_id text, caller_epoch int, effect_key text, verdict text, result_body jsonb, note text
) returns jsonb language sql as $$
    select settle(saga_id, caller_epoch, effect_key, verdict, result_body, note, '{}')
$$;

-- Called by 0.1.0, 0.2.0 and 0.3.0.
create or replace function part(saga_id text, caller_epoch int, place int[]) returns jsonb language sql as $$
    select part(saga_id, caller_epoch, place, '{}')
$$;

-- Called by 0.3.0.
create or replace function open_unwind(saga_id text, caller_epoch int, row_limit int, keys text[]) returns jsonb
language sql as $$
    select open_unwind(saga_id, caller_epoch, row_limit, keys, '{}')
$$;

-- Called by 0.1.0, 0.2.0 and 0.3.0, at startup and by each sweep.
create or replace function compare_watermark(namespace_id text, remembered bigint, is_look boolean) returns jsonb
language plpgsql as $$
declare
    counts jsonb := compare_sweep_count(namespace_id, remembered, is_look);
begin
    perform note_earlier_release(namespace_id);
    return counts;
end $$;

-- Polled by 0.3.0.
create or replace function watch_timeline(namespace_id text, worker text) returns jsonb language sql as $$
    select note_earlier_release(namespace_id) where worker is not null;
    select watch_timeline(namespace_id, worker, null, null)
$$;

-- Until `first` is 7 --------------------------------------------------------------------------------------------------

create or replace function resolve(
    saga_id text, caller_epoch int, effect_key text, verdict text, who text, note text, result_body jsonb,
    word text, seen jsonb, author jsonb
) returns jsonb language sql as $$
    select resolve(saga_id, caller_epoch, effect_key, verdict, who, note, result_body, word, seen, author, '{}')
$$;

create or replace function record_overlapping_call(root text, keys text[], compensation text, repeated jsonb)
returns jsonb language sql as $$
    select record_overlapping_call(root, keys, compensation, repeated, '[null]'::jsonb)
$$;

-- Until `first` is 9 --------------------------------------------------------------------------------------------------

create or replace function list_workflow_effects(root text, tools text[], after text, row_limit int) returns jsonb
language sql stable as $$
    select list_workflow_effects(root, tools, after, row_limit, '{}'::jsonb)
$$;

-- Until `first` is 10 -------------------------------------------------------------------------------------------------

create or replace function conflict_of(effect_key text) returns jsonb language sql stable as $$
    select conflict_of(effect_key, null)
$$;
