-- What follows from a step's row: its deadlines, its origin, its `StepRow` and the questions that several scripts ask.
--
-- Nothing here locks or writes. A `with_*` or `without_*` function returns a changed copy, which its caller passes to
-- `store` (journal.sql). `e` is the effect's row, whose columns forward.sql and undo.sql describe, and `this` the saga's.
-- Helpers that every step calls are PL/pgSQL, for the reason that journal.sql gives.
--
-- The tables in tests/rescind/ledger/rules/ reach these functions through the calls that use them.

-- The seconds that remain until a deadline, or 0 if it has passed. The deadline '-infinity' means that there is none.
create or replace function seconds_until(moment timestamptz) returns float8 language sql volatile as $$
    select case when moment = '-infinity' then 0
                else greatest(0, extract(epoch from moment - clock_timestamp()))::float8 end
$$;

create or replace function in_seconds(seconds float8) returns timestamptz language sql volatile as $$
    select clock_timestamp() + make_interval(secs => seconds)
$$;

-- The in-flight deadline of each unproven attempt, by its number. An attempt without an entry in `landings` has the
-- deadline in `landing`. That applies to a step's only unproven attempt, and to all attempts from before version 4.
create or replace function attempt_deadlines(e effect) returns jsonb language plpgsql stable as $$
begin
    return (
        select jsonb_object_agg(n, coalesce(e.landings -> n::text, to_jsonb(e.landing))) from unnest(e.unproven) as n);
end $$;

create or replace function latest_deadline(e effect) returns timestamptz language plpgsql stable as $$
begin
    return (select coalesce(max(value::timestamptz), '-infinity') from jsonb_each_text(e.landings));
end $$;

-- Seconds since the latest deadline of an attempt whose request may still be on its way, or null if there is none. That
-- excludes the attempts in `answered`, whose effect is unknown although they have ended for certain.
create or replace function seconds_unanswered(e effect) returns float8 language plpgsql as $$
begin
    if e.unproven = '{}' then
        return null;
    end if;
    return (
        select extract(epoch from clock_timestamp() - max(value::timestamptz))
        from jsonb_each_text(attempt_deadlines(e))
        where isfinite(value::timestamptz) and not coalesce(e.facts -> 'answered' @> key::jsonb, false));
end $$;

-- Return the effect with an attempt's in-flight deadline set to `seconds` from now.
create or replace function with_deadline(e effect, attempt_n int, seconds float8) returns effect
language plpgsql as $$
begin
    if e.unproven = array[attempt_n] then
        e.landings := null;
        e.landing := in_seconds(seconds);
        return e;
    end if;
    e.landings := attempt_deadlines(e) || jsonb_build_object(attempt_n, in_seconds(seconds));
    e.landing := latest_deadline(e);
    return e;
end $$;

-- Return the effect with an attempt removed from those whose outcome is unknown.
create or replace function without_attempt(e effect, attempt_n int) returns effect language plpgsql as $$
begin
    e.unproven := array_remove(e.unproven, attempt_n);
    if e.unproven = '{}' then
        e.landings := null;
        e.landing := '-infinity';
        return e;
    end if;
    e.landings := attempt_deadlines(e);
    e.landing := latest_deadline(e);
    return e;
end $$;

-- Return the effect with the members of `added` set in its facts. Null adds nothing. _facts.py must declare each name.
create or replace function with_facts(e effect, added jsonb) returns effect language plpgsql immutable as $$
begin
    e.facts := coalesce(e.facts || added, e.facts, added);
    return e;
end $$;

-- Add the fingerprint of a result that a lookup or an operator has supplied, unless the effect has one. A detected ID
-- becomes the fact `found_id` instead, which decides no conflict: the call may have returned something else, or sent a key.
create or replace function with_found_fingerprint(e effect, supplied text) returns effect language plpgsql immutable as $$
begin
    if starts_with(supplied, 'id:') then
        return with_facts(e, jsonb_build_object('found_id', supplied));
    end if;
    e.fingerprint := coalesce(e.fingerprint, supplied);
    return e;
end $$;

-- Whether the workflow was told that the step failed. It can be applied nevertheless, like a payment that is pending.
create or replace function is_failed(e effect) returns boolean language sql immutable as $$
    select coalesce(e.facts ? 'has_failed', false)
$$;

-- Reverse `pack_origin` of _origins.py. The positions in `packed` and the defaults here are a stored format, and
-- must not change.
create or replace function unpack_origin(origin jsonb, saga_id text, effect_key text) returns jsonb
language plpgsql immutable as $$
declare
    packed jsonb := origin -> 'packed';
    saga_name text := substr(saga_id, strpos(saga_id, '/') + 1);
begin
    return case when packed is null then origin else jsonb_set(
        '{"undo_within": null, "concurrent_steps": null, "system": null, "deployment_version": null, "priority": null,
          "headers": {}, "header_checksums": {}, "dropped_headers": [], "parameters": [], "default_fields": [],
          "may_duplicate": false}'::jsonb
        || (jsonb_build_object(
            'workflow_id', workflow_of(saga_name), 'run_id', execution_of(saga_name),
            'activity_id', substr(effect_key, length(saga_name) + 2),
            'workflow_type', packed -> 0, 'scheduled_at', packed -> 1, 'risk', packed -> 2)
            || (origin - '{packed,undo}'::text[])),
        '{undo}', jsonb_build_object(
            'schedule_to_start', null, 'priority', null, 'declared_name', null, 'quick', false, 'is_stored', false,
            'sensitive', '[]'::jsonb, 'queue', origin -> 'task_queue', 'compensate', packed -> 3, 'settle', packed -> 4,
            'start_to_close', packed -> 5, 'first_wait', packed -> 6, 'longest_wait', packed -> 7)
            || coalesce(origin -> 'undo', '{}'))
    end;
end $$;

-- The whole origin. Only `task_queue` and members with an unusual value can be read from the column itself.
create or replace function origin_of(e effect) returns jsonb language sql immutable as $$
    select unpack_origin(e.origin, e.saga, e.key)
$$;

-- The `StepRow` in the answers of `fence`, `undo_begin` and `fetch_step`. Its origin gains what only the outcome showed:
--
-- - `has_key` is the fact of that name. Without the fact, a step with a `guessed_lookup` has no key if it `is_keyless`,
--   and has one if it has a result and no unproven attempt.
-- - `is_detected` says whether a fingerprint was inferred from the result. It is left out unless the step has a
--   before-image and no unproven attempt, and has not turned off conflict detection.
-- - `keyless_lookup` and `trial_baseline` are the facts of those names, which _facts.py describes.
--
-- Workers get durations instead of times, so the fact `unknown_undo` gains `seconds_ago`.
create or replace function describe_step(e effect) returns jsonb language plpgsql as $$
begin
    return jsonb_build_object(
        'state', e.state, 'tool', e.tool, 'version', e.version, 'request', e.request, 'result', e.result,
        'before', e.before, 'unproven', e.unproven, 'found', e.found, 'dirty', e.dirty, 'error', e.error,
        'unanswered_for', seconds_unanswered(e),
        'facts', coalesce(jsonb_set(e.facts, '{unknown_undo,seconds_ago}', to_jsonb(
            extract(epoch from clock_timestamp() - (e.facts #>> '{unknown_undo,at}')::timestamptz))), e.facts),
        'origin', origin_of(e) || jsonb_strip_nulls(jsonb_build_object(
            'has_key', coalesce(e.facts -> 'has_key', case when e.origin ? 'guessed_lookup' then case
                when e.facts ? 'is_keyless' then 'false'::jsonb
                when e.unproven = '{}' and e.result is not null then 'true' end end),
            'keyless_lookup', e.facts -> 'keyless_lookup', 'trial_baseline', e.facts -> 'trial_baseline',
            'is_detected', case when e.before is not null and e.unproven = '{}' and e.detects_conflicts is not false
                then e.facts -> 'detected' is not null or (e.fingerprint is not null and not is_declared_id(e.fingerprint))
                end)));
end $$;

-- The number of the journal entry with which an operator reopened the effect, or null if a later decision or undo attempt
-- has overtaken it. A hold decides nothing. `rescind undo` reopens a disputed effect only in order to undo it.
create or replace function find_reopening(e effect) returns bigint language plpgsql stable as $$
begin
    if not coalesce(e.facts ? 'was_with_operator', false) then
        return null;
    end if;
    return (
        select case when body ->> 'verdict' = 'reopen' and not body ? 'is_for_undo' then n end from journal
        where saga = e.saga and body ->> 'key' = e.key
          and ((event = 'resolve' and body ->> 'verdict' <> 'hold') or (event = 'undo_begin' and body -> 'effect' ? 'undo_try'))
        order by n desc limit 1);
end $$;

-- Whether the effect was reopened. It may have been refunded by hand, so nothing undoes it until an operator decides.
create or replace function awaits_decision(e effect) returns boolean language sql stable as $$
    select find_reopening(e) is not null
$$;

-- Whether the saga's own workflow has asked for this effect to be undone after the commit.
create or replace function is_undo_requested(e effect) returns boolean language sql immutable as $$
    select coalesce(e.facts ? 'undo_requested', false)
$$;

-- Whether an undo of the step has begun or ended. A workflow's own call can undo a step without an attempt.
create or replace function has_had_undo(e effect) returns boolean language sql immutable as $$
    select e.undo_try > 0 or e.restoration is not null
$$;

-- The state of a step whose open attempts have left nothing. One that a late attempt put in doubt is undone again.
create or replace function cleared_state(e effect) returns text language sql immutable as $$
    select case when e.restoration is null then 'absent' else 'undone' end
$$;

-- The state of the effect that the workflow knows. A doubt after its undo concerns only a late attempt, so the refund
-- still counts. Before version 12, such a doubt could end as 'absent'.
create or replace function known_state(e effect) returns text language sql immutable as $$
    select case when e.state in ('in_doubt', 'absent') and e.restoration is not null then 'undone' else e.state end
$$;

-- Whether the saga has committed, and the effect is not waiting to be undone on its own.
create or replace function is_in_commit(this saga, e effect) returns boolean language sql immutable as $$
    select this.state in ('sealed', 'committed') and e.key <> all (this.part)
$$;

-- Whether the step has taken effect twice, or an attempt with an unknown outcome overlapped the one that applied it.
create or replace function may_be_duplicated(e effect) returns boolean language sql immutable as $$
    select e.dirty or (e.state in ('applied', 'undoing', 'stuck') and cardinality(e.unproven) > e.found::int
        and coalesce((e.facts ->> 'late_attempt')::int = any (e.unproven), false))
$$;

-- Whether a committed step waits for an operator because it may have taken effect twice.
create or replace function is_committed_duplicate(this saga, e effect) returns boolean language sql immutable as $$
    select is_in_commit(this, e) and e.state = 'stuck' and (e.dirty or coalesce(e.facts ? 'late_attempt', false))
$$;
