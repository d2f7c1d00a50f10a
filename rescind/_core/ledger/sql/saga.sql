-- Saga-level functions for the owning workflow: seal, unwind and report.
--
-- `entered` and `this` are the saga's row before and after a change, and `was` and `become` the effect's. journal.sql
-- has the rules for locks, epochs and `store` that every writing function follows.
--
-- tests/rescind/ledger/rules/saga.txt states the rules.

-- The digest of the keys of the saga's applied effects, which must equal the workflow's `seal_digest`
-- (protocol/_keys.py) byte for byte. A committed step that is stuck only because of a duplicate still counts as
-- applied.
create or replace function standing_keys_digest(saga_id text) returns text language plpgsql stable as $$
begin
    return (
        select encode(sha256(coalesce(
            string_agg(convert_to(octet_length(key) || ':' || key || ',', 'utf8'), ''::bytea order by key),
            ''::bytea)), 'hex')
        from effect as e
        where saga = saga_id and (state = 'applied'
            or (state = 'stuck' and is_committed_duplicate((select s from saga as s where s.id = saga_id), e))));
end $$;

-- Why the saga cannot be sealed with the applied effects that the workflow knows, or null.
create or replace function find_seal_obstacle(this saga, keys_digest text) returns jsonb language plpgsql as $$
declare
    saga_id text := this.id;
begin
    if this.state not in ('open', 'sealed', 'committed') then
        return rejection('saga_not_open', 'saga', this.state);
    elsif this.state = 'open' and exists (
        select from effect as e
        where saga = saga_id and (may_be_duplicated(e) or state in ('intended', 'undoing', 'stuck', 'in_doubt')
            -- The caller would commit an effect that a compensation may have removed.
            or case when state = 'applied' and undo_try > 0 then standing_keys_digest(saga_id) = keys_digest end)
    ) then
        return rejection('unsettled', 'saga', this.state);
    elsif standing_keys_digest(saga_id) <> keys_digest then
        return rejection('keys_differ', 'saga', this.state);
    elsif this.state = 'open' and has_lost_shared_effect(saga_id) then
        return rejection('shared_effect_undone', 'saga', this.state);
    end if;
    return null;
end $$;

-- Record that the workflow wants to keep its steps, or return a rejection. A repeated call writes nothing. `promote` in
-- recovery.sql completes the commit.
create or replace function seal(saga_id text, caller_epoch int, keys_digest text) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    this saga := entered;
    obstacle jsonb := find_seal_obstacle(this, keys_digest);
begin
    if obstacle is not null then
        return obstacle;
    elsif this.state = 'open' then
        this.state := 'sealed';
        this.report := case when this.pivots is null then this.report end;  -- a reset has continued an unfinished saga
        this := store('seal', entered, this, null, null);
    end if;
    return jsonb_build_object('answer', 'sealed', 'undone_results', (
        select coalesce(jsonb_agg(array[key, undone_by(e)] order by seq), '[]')
        from effect as e where saga = saga_id and state = 'applied' and undone_by(e) is not null));
end $$;

-- Record for how many seconds after its seal the saga can be undone. A saga without steps has no row, and gets none.
create or replace function limit_undo(saga_id text, caller_epoch int, seconds float8) returns jsonb
language plpgsql as $$
declare
    entered saga;
    this saga;
begin
    if not exists (select from saga where id = saga_id) then
        return '{"changed": false}';
    end if;
    entered := enter(saga_id, caller_epoch);
    this := entered;
    this.labels := coalesce(this.labels, '{}') || jsonb_build_object('undo_within', seconds);
    if this.labels is distinct from entered.labels then
        perform store('limit_undo', entered, this, null, null);
    end if;
    return jsonb_build_object('changed', this.labels is distinct from entered.labels);
end $$;

-- The columns of an effect that an unwind needs, without the request and result.
create or replace function summarize_effect(e effect) returns jsonb language plpgsql stable as $$
begin
    return jsonb_build_object('key', e.key, 'seq', e.seq, 'tool', e.tool, 'version', e.version,
        'state', e.state, 'changed', e.changed, 'origin', origin_of(e), 'undo_order', undo_order(e));
end $$;

-- The newest effects in some stages whose position is at least `low` and less than `high`. A null limit returns all.
-- After a reset, effects can share a position. The limit does not separate them, so that the next page misses none.
create or replace function newest_effects(saga_id text, stages text[], low int[], high int[], row_limit int)
returns setof effect language sql stable as $$
    select found.*
    from unnest(stages) as wanted cross join lateral (
        select * from effect as e
        where saga = saga_id and stage = wanted collate "C" and stage_of(e) <> 'cleared'
          and seq >= low and seq < coalesce(high, '{2147483647}')
        order by seq desc fetch first (coalesce(row_limit, 2147483647)) rows with ties) as found
    order by seq desc fetch first (coalesce(row_limit, 2147483647)) rows with ties
$$;

-- Mark the no-ops in a range of positions as undone, and return the newest effects that are still outstanding there.
create or replace function list_effects_to_undo(this saga, low int[], high int[], row_limit int) returns jsonb
language plpgsql as $$
declare
    was effect;
begin
    for was in select * from newest_effects(this.id, '{no_op}', low, high, null) order by seq desc loop
        this := store('unwind', this, this, was, undone_no_op(was));
    end loop;
    return jsonb_build_object('standing', (
        select coalesce(jsonb_agg(summarize_effect(e) order by seq desc, key desc), '[]')
        from newest_effects(this.id, '{active,unresolved}', low, high, row_limit) as e));
end $$;

-- Start unwinding, and return the newest outstanding effects, those of the `keys` that are `missing`, and the saga's
-- minimum version. `options` has the `reason` for the unwind.
--
-- A caller must not report the saga as undone if an operator has waived an effect. So a waived effect raises an error
-- (see `reject_waived_effect`), except in two cases. The caller lists the effect in the option `unresolved`, and so
-- reports it anyway. Or the caller `reports_waivers`, and gets the newest as `waived`. That does not help in a closed
-- saga, which has been reported already.
create or replace function open_unwind(saga_id text, caller_epoch int, row_limit int, keys text[], options jsonb)
returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    this saga := entered;
    unresolved jsonb := options -> 'unresolved';
begin
    if this.state = 'committed' then
        raise 'Saga % is committed; it has to be claimed before it is undone. Nothing was changed.', saga_id
            using errcode = 'RS003';
    elsif this.state in ('open', 'sealed') then
        this.state := 'unwinding';
        this := store('unwind', entered, with_undo_reason(this, options -> 'reason'), null, null);
    end if;
    if unresolved is not null and row_limit <= (
        select count(*) from newest_effects(saga_id, '{active,no_op,unresolved}', '{}', null, row_limit)
    ) then
        unresolved := null;  -- a paged undo replaces the caller's records
    end if;
    perform reject_waived_effect(this, e) from effect as e
    where e.saga = saga_id and e.stage = 'residue' and not coalesce(unresolved ? e.key, false)
      and (entered.state = 'closed' or not options ? 'reports_waivers');
    return list_effects_to_undo(this, '{}', null, row_limit) || missing(keys)
        || jsonb_build_object('min_version', coalesce(this.min_version, 0), 'waived', array(
            select key from newest_effects(saga_id, '{residue}', '{}', null, 30) where not coalesce(unresolved ? key, false)));
end $$;

-- Like `open_unwind` without a reason, but return only the outstanding effects.
create or replace function unwind(saga_id text, caller_epoch int, row_limit int) returns jsonb language sql as $$
    select jsonb_build_object('standing', open_unwind(saga_id, caller_epoch, row_limit, '{}', '{}') -> 'standing')
$$;

-- For a rollback to a savepoint: `list_effects_to_undo` for the positions that start with `place`. `options` has a
-- `limit`, and the position to start `below`.
create or replace function part(saga_id text, caller_epoch int, place int[], options jsonb) returns jsonb
language sql as $$
    select list_effects_to_undo(
        enter(saga_id, caller_epoch), place, least(json_texts(options -> 'below')::int[], place || 2147483647),
        (options ->> 'limit')::int)
$$;

-- Return the keys that have no row.
create or replace function missing(keys text[]) returns jsonb language plpgsql stable as $$
begin
    return jsonb_build_object('missing', array(  -- NOT EXISTS could be planned as a hash join
        select k from unnest(keys) as k where (select true from effect where key = k) is null order by k));
end $$;

-- Store the report of a block that has ended. An open saga starts to unwind, unless it goes forward. In that case it
-- stays open, and a report from its own workflow leads to `stop_saga`.
create or replace function report(saga_id text, caller_epoch int, report_body jsonb) returns jsonb
language plpgsql as $$
declare
    entered saga := enter(saga_id, caller_epoch);
    this saga := entered;
begin
    this.report := report_body;
    if this.state = 'open' and not goes_forward(this) then
        this.state := 'unwinding';
    end if;
    this := store('report', entered, this, null, null);
    if this.state = 'open' and caller_epoch = 0 then
        perform stop_saga(saga_id);
    end if;
    return jsonb_build_object('state', this.state);
end $$;

-- A step's record (`RecordedStep`), or null if it has no row.
create or replace function fetch_step(saga_id text, effect_key text) returns jsonb language plpgsql stable as $$
begin
    return (
        select describe_step(effect) || jsonb_build_object('tries', attempt - coalesce(unmade, 0))
        from effect where key = effect_key and saga = saga_id);
end $$;
