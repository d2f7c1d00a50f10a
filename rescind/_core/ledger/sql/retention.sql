-- Export and purge. Only the ledger's owner can purge, and a purge leaves a tombstone.
--
-- A purge keeps the hashes that conflict detection and `find_undone_effect` compare. Keeping whole sagas instead would
-- let one stuck saga pin every later saga on its resource.
--
-- tests/rescind/ledger/rules/retention.txt states the rules.

create or replace function is_purged(saga_id text) returns boolean language sql stable as $$
    select exists (select from rescind.purged_saga where id = saga_id)
$$;

-- The newest purged saga whose ledger ID, saga ID or workflow ID is `name`. A null namespace or key matches any.
create or replace function find_purged(name text, namespace_id text, saga_key text, only_applied boolean)
returns jsonb language sql stable as $$
    with recursive spaces (space) as (
        select coalesce(namespace_id, (select split_part(id, '/', 1) from purged_saga order by id limit 1)) collate "C"
        union all
        select (select split_part(id, '/', 1) from purged_saga where id > space || '0' order by id limit 1)
        from spaces where space is not null and namespace_id is null)
    select to_jsonb(found) - 'n' - 'head'
    from spaces cross join lateral (
        select * from purged_saga where id in (name, space || '/' || name)
        union all
        select newest.* from unnest('{f,t}'::boolean[]) as with_effects, lateral (
            select * from named_tombstones(space || '/' || name, saga_key, with_effects)
            where not only_applied or (with_effects and state = 'committed') limit 1) as newest
        where with_effects or not only_applied) as found
    where (saga_key is null or key_of(id) = saga_key) and (not only_applied or (has_effects and state = 'committed'))
    order by started desc limit 1
$$;

create or replace function database_time() returns jsonb language sql as $$
    select jsonb_build_object('now', clock_timestamp())
$$;

create or replace function last_change(s saga) returns timestamptz language plpgsql stable as $$
begin
    return coalesce((select at from journal where saga = s.id and n = s.n), s.started);
end $$;

-- Whether an ID that starts with the prefix continues its last word or number, as `customer-12` does for `customer-1`.
-- In this collation, every character outside ASCII counts as a letter.
create or replace function continues_word(saga_id text, prefix text) returns boolean language sql immutable as $$
    select (right(prefix, 1) || substr(saga_id, length(prefix) + 1, 1)) collate "C" ~ '^[^[:punct:][:space:]]{2}$'
$$;

-- One line of an export. With a cutoff, it is null for a tombstone and for a saga that has changed since.
create or replace function export_line(saga_id text, cutoff timestamptz) returns jsonb language plpgsql stable as $$
declare
    s saga;
begin
    select * into s from saga where id = saga_id;
    if not found and is_purged(saga_id) then
        return (select to_jsonb(p) || '{"type": "purged"}' from purged_sagas as p where id = saga_id and cutoff is null);
    elsif last_change(s) >= cutoff then
        return null;
    end if;
    return jsonb_build_object(
        'type', 'saga', 'id', saga_id,
        'saga', case when s.id is not null then to_jsonb(s) || jsonb_build_object('head', encode(s.head, 'hex')) end,
        'effects', array(select journaled_columns(e) from effect as e where e.saga = saga_id order by e.seq, e.key),
        'lines', array(
            select entry from (
                select n, (extract(epoch from at) * 1000000)::bigint as at, event, body::text, encode(hash, 'hex') as hash
                from journal where saga = saga_id) as entry
            order by n));
end $$;

-- The lines of up to 200 sagas or about 1 MB, from one snapshot. They are text, so that no client rounds their numbers.
-- With a cutoff, sagas are read in the order of their start, as in a purge, unless the prefix selects workflow IDs.
-- `after` is then a JSON array of a start time and an ID.
create or replace function export_page(prefix text, after text, cutoff timestamptz) returns jsonb
language plpgsql stable as $$
declare
    lines text[] := '{}';
    line text;
    size bigint := 0;
    resume_after jsonb;
    s record;
begin
    if cutoff is not null and prefix not like '%/_%' and (after = '' or after like '[%') then
        resume_after := coalesce(nullif(after, ''), '["-infinity", ""]');
        after := null;
        for s in
            select id, started from saga
            where started >= (resume_after ->> 0)::timestamptz and started < cutoff
              and (started > (resume_after ->> 0)::timestamptz or id > resume_after ->> 1)
            order by started, id limit 200
        loop
            after := jsonb_build_array(s.started, s.id);
            line := case when starts_with(s.id, prefix) and not continues_word(s.id, prefix)
                then export_line(s.id, cutoff) end;
            continue when line is null;
            lines := lines || line;
            size := size + octet_length(line);
            exit when size > 1000000;
        end loop;
        return jsonb_build_object('lines', lines, 'after', after);
    end if;
    for visited in 1 .. 200 loop
        after := least(
            (select min(id) from saga where id > after and id >= prefix),
            (select min(saga) from journal where saga > after and saga >= prefix),
            (select min(id) from purged_saga where id > after and id >= prefix));
        if after is null or not starts_with(after, prefix) then
            return jsonb_build_object('lines', lines, 'after', null);
        end if;
        line := case when not continues_word(after, prefix) then export_line(after, cutoff) end;
        continue when line is null;
        lines := lines || line;
        size := size + octet_length(line);
        exit when size > 1000000;
    end loop;
    return jsonb_build_object('lines', lines, 'after', after);
end $$;

-- Whether an attempt can still take effect, or never reported: a suspended worker may yet report a stray effect.
create or replace function may_still_report(e effect) returns boolean language plpgsql stable as $$
begin
    return e.landing > now() or (e.landing > now() - interval '30 days' and exists (
        select from unnest(e.unproven) as number
        where not exists (
            select from journal
            where saga = e.saga and event = 'finish' and body @> jsonb_build_object('key', e.key, 'attempt', number))));
end $$;

-- Whether a running attempt started before one of the saga's compensations ended. `remember` checks for that.
create or replace function has_concurrent_reader(s saga) returns boolean language plpgsql stable as $$
declare
    last_undo_turn bigint := (
        select max(u.last_turn) from effect as e join resource_use as u using (key) where e.saga = s.id and state = 'undone');
begin
    return last_undo_turn is not null and exists (
        select from saga as other join effect as e on e.saga = other.id
        where other.state = 'open' and other.started < last_change(s)
          and e.state = 'intended' and e.resources is null and e.first_turn < last_undo_turn and e.landing > now());
end $$;

-- Whether a step's tool declared an `undo_within` that has not yet passed.
create or replace function has_open_undo_window(saga_id text) returns boolean language plpgsql stable as $$
declare
    seconds float8 := (
        select max((origin ->> 'undo_within')::float8) from effect where saga = saga_id and state = 'applied' and changed);
begin
    return seconds is not null and seconds > since_seal(saga_id);
end $$;

-- Why a saga must not be purged whatever its age, or null. `contested` has the sagas that stuck steps conflict with.
create or replace function reason_to_keep(s saga, contested text[]) returns text language plpgsql stable as $$
begin
    return case
        when exists (
            select from effect as e where saga = s.id and (state in ('stuck', 'in_doubt') or is_disputed(e) or is_unrepeated(e))
        ) then 'unresolved'
        when is_unfinished(s) or exists (select from effect where saga = s.id and state in ('intended', 'undoing'))
            then 'unfinished'
        when exists (select from effect as e where e.saga = s.id and e.unproven <> '{}' and may_still_report(e))
            then 'attempt in flight'
        when exists (select from gate where key = undo_approval_key(s.id) and state in ('waiting', 'granted') and until > now())
            then 'undo requested'
        when has_open_undo_window(s.id) then 'undo window open'
        when exists (select from locks where saga = s.id) then 'locked'
        when s.id = any (contested) or (last_change(s) > now() - interval '1 day' and has_concurrent_reader(s))
            then 'needed by another saga'
        when exists (
            select from watermark
            where namespace = split_part(s.id, '/', 1) and (behind is not null or needs_repair(namespace))
        ) then 'ledger paused'
    end;
end $$;

-- Replace a saga with its tombstone. The caller has locked the saga's row. The tombstone must be inserted first,
-- because the journal's trigger allows a deletion only for a purged saga.
create or replace function purge_saga(s saga) returns void language plpgsql as $$
begin
    insert into purged_saga (id, state, has_effects, started, n, head)
    values (s.id, s.state, exists (select from effect as e where e.saga = s.id and may_be_applied(e)), s.started, s.n, s.head);
    insert into purged_effect (saga, path, last_turn, changed, fields, digest, fingerprint, completed, detected)
    select s.id, u.path, u.last_turn, e.changed, e.fields, case when may_share then e.digest end, e.fingerprint,
        greatest(last_change(s), e.landing), e.facts ->> 'detected'
    from effect as e left join resource_use as u using (key)
    -- The fingerprint is unknown if a lookup found the effect or its turn is not recorded.
    cross join lateral (select e.fingerprint is not null or e.unproven <> '{}' or e.first_turn is null) as call (may_share)
    where e.saga = s.id and may_be_applied(e) and (u.path is not null or may_share);
    insert into purged_undo (path, saga, turn)
    select id_path(s.id, e.digest, found.id), s.id,
        max(coalesce(u.last_turn, (e.facts ->> 'undone_turn')::bigint, e.first_turn, 0))
    from effect as e left join resource_use as u using (key)
    cross join lateral (select coalesce(e.fingerprint, e.facts ->> 'found_id')) as found (id)
    where e.saga = s.id and known_state(e) = 'undone' and e.restoration ->> 'grade' <> 'nothing'
      and (is_declared_id(found.id) or starts_with(found.id, 'id:'))
    group by 1
    on conflict (path) do update set saga = excluded.saga, turn = excluded.turn where excluded.turn > purged_undo.turn;
    delete from journal where saga = s.id;
    delete from gate where saga = s.id;
    delete from effect where saga = s.id;
    delete from saga where id = s.id;
end $$;

-- Purge the next sagas in the order of their start, for at most 0.2 seconds. It never waits for a saga's row.
-- The plans are cached while the tombstone tables are still small, so they must not choose sequential scans.
create or replace function purge_batch(
    cutoff timestamptz, prefix text, after_started timestamptz, after_id text, row_limit int, dry_run boolean
) returns jsonb language plpgsql
set search_path = pg_catalog, rescind, pg_temp set enable_seqscan = off set jit = off as $$
declare
    deadline timestamptz := in_seconds(0.2);
    contested text[] := array(select distinct conflict_saga from effect where stage = 'unresolved');
    s saga;
    reason text;
    reasons_to_keep text[] := '{}';
    purged_count int := 0;
    resume_after jsonb;
begin
    for s in
        select * from saga
        where started >= after_started and started < cutoff and (started > after_started or id > after_id)
        order by started, id limit row_limit
    loop
        exit when resume_after is not null and clock_timestamp() > deadline;
        resume_after := jsonb_build_array(s.started, s.id);
        continue when not starts_with(s.id, prefix) or last_change(s) >= cutoff;
        if continues_word(s.id, prefix) then
            reasons_to_keep := reasons_to_keep || 'longer name'::text;
            continue;
        end if;
        if not dry_run and not is_unfinished(s) then
            -- This leaves `s` null if the saga is locked, or has changed since it was listed.
            select * into s from saga where id = s.id and n = s.n for update skip locked;
        end if;
        reason := case when s.id is null then 'in use' else reason_to_keep(s, contested) end;
        if reason is not null then
            reasons_to_keep := reasons_to_keep || reason;
            continue;
        elsif not dry_run then
            perform purge_saga(s);
        end if;
        purged_count := purged_count + 1;
    end loop;
    return jsonb_build_object('purged', purged_count, 'kept', reasons_to_keep, 'after', resume_after);
end $$;
