-- Detects lost writes. For a restore from backup, each sweep increments a counter of which Temporal keeps a copy. For a
-- failover, the PostgreSQL timeline is compared; `failover.sql` has the repair.

create table if not exists watermark (
    namespace text   collate "C" primary key,
    n         bigint not null default 0,  -- number of sweeps
    behind    bigint,                     -- Temporal's count, while the ledger is behind
    said_by   text,                       -- who last marked the ledger as in sync, and when
    said_at   timestamptz
);
select add_column('watermark', 'looked_at', 'timestamptz not null default clock_timestamp()');
select add_column('watermark', 'timeline', 'text');  -- the PostgreSQL timeline on which the ledger is complete

-- Every promotion of a standby starts a new timeline. Return null if the server does not expose it.
create or replace function current_timeline() returns text language plpgsql as $$
begin
    return left(pg_walfile_name(pg_current_wal_lsn()), 8);
exception when others then
    return null;
end $$;

create or replace function needs_repair(namespace_id text) returns boolean language plpgsql as $$
begin
    return exists (
        select from watermark
        where namespace = namespace_id and (timeline = 'forced' or timeline <> current_timeline()));
end $$;

-- Reject a write between a failover and its repair, with an error that workers of every version retry. Return the epoch
-- to check. The repair passes the epoch -1, which is exempt from both checks.
create or replace function admit_writer(saga_id text, caller_epoch int) returns int language plpgsql as $$
begin
    if caller_epoch is distinct from -1 and needs_repair(split_part(saga_id, '/', 1)) then
        raise 'the database has failed over; sagas are paused until a worker has checked the ledger for lost writes'
            using errcode = '55000';
    end if;
    return nullif(caller_epoch, -1);
end $$;

-- Compare with Temporal's count (null if it has none). A sweep (`is_look`) increments the count unless it is behind.
create or replace function compare_watermark(namespace_id text, remembered bigint, is_look boolean) returns jsonb
language plpgsql as $$
declare
    this watermark;
begin
    insert into watermark (namespace) values (namespace_id) on conflict do nothing;
    select * into this from watermark where namespace = namespace_id for no key update;
    if remembered > greatest(this.n, this.behind) then
        this.behind := remembered;
    elsif is_look and this.behind is null and not needs_repair(namespace_id) then
        this.n := this.n + 1;
    end if;
    update watermark
    set n = this.n, behind = this.behind, looked_at = case when is_look then clock_timestamp() else looked_at end
    where namespace = namespace_id;
    return jsonb_build_object('n', this.n, 'behind', case when not needs_repair(namespace_id) then this.behind end);
end $$;

create or replace function bring_in_step(namespace_id text, who text) returns jsonb language sql as $$
    with done as (
        update watermark set n = greatest(n, behind), behind = null, said_by = who, said_at = clock_timestamp()
        where namespace = namespace_id and behind is not null
        returning n)
    select jsonb_build_object('n', (select n from done))
$$;

-- Like `enter`, but fails while the ledger is behind. For functions that admit an attempt or assume that none ran.
create or replace function enter_in_step(saga_id text, caller_epoch int) returns saga language plpgsql as $$
begin
    if exists (select from watermark where namespace = split_part(saga_id, '/', 1) and behind is not null) then
        perform admit_writer(saga_id, caller_epoch);  -- a failover that lost a sweep needs no operator
        raise 'This ledger was restored from an older backup. Nothing was changed.' using errcode = 'RS004';
    end if;
    return enter(saga_id, caller_epoch);
end $$;

-- Record that a restored ledger may have lost an attempt of an effect with no final outcome. With a before-image, add
-- an unreported attempt. Without one, mark the effect in doubt, because a lookup that relies on the before-image could
-- report an applied effect as absent.
create or replace function mistrust(saga_id text, effect_key text, place int[], late float8, why text)
returns jsonb language plpgsql as $$
declare
    entered saga := enter(saga_id, null);
    was effect := find_effect(saga_id, effect_key);
    become effect := was;
begin
    if was.state <> 'intended' and (was.state <> 'absent' or was.fenced) then
        return jsonb_build_object('state', null);
    end if;
    become.key := effect_key;
    become.saga := saga_id;
    become.seq := place;
    become.attempt := was.attempt + 1;
    become.unproven := was.unproven || become.attempt;
    become := may_land(become, become.attempt, late);
    become.error := why;
    if was.before is not null then
        become.state := 'intended';
    else
        become.state := 'in_doubt';
        become.fenced := true;
        become.request := null;
    end if;
    perform store('mistrust', entered, entered, was, become);
    return jsonb_build_object('state', become.state);
end $$;
