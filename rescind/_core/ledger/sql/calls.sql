-- The version check, the functions that the client adds to its statements, and lookups that protect its calls.

-- The ledger serves the workers of this release and the previous one, so no function that they call may be dropped or
-- change its signature. `OLDEST_SERVED_VERSION` in _old_workers.py repeats `first`. Only an upgraded ledger has the
-- function `begin`, which workers of version 14 need.
create or replace function serves() returns jsonb language sql stable as $$
    select jsonb_build_object(
        'first', case when to_regproc('rescind.begin') is null then 15 else 14 end, 'last', max(v.version))
    from rescind.installed as v
$$;

-- Apply settings for this transaction only, because a pooler may give the session to another client afterwards.
create or replace function prepare_call() returns boolean language plpgsql as $$
declare
    ignored text;
begin
    if current_setting('synchronous_commit') in ('off', 'local') then
        ignored := set_config('synchronous_commit', 'on', true);
    end if;
    if current_setting('lock_timeout') = '0' then
        ignored := set_config('lock_timeout', '8s', true);
    end if;
    if current_setting('idle_in_transaction_session_timeout') = '0' then
        ignored := set_config('idle_in_transaction_session_timeout', '10s', true);
    end if;
    return true;
end $$;

-- Roll back a call whose result needs a key that is not among the fingerprints in `keys`, separated by `|`. The client
-- repeats the call, and commits only if it can decrypt the result.
create or replace function require_keys(result jsonb, keys text) returns jsonb language plpgsql as $$
begin
    if result::text ~ ('<rescind-encrypted:(json|text):(?!(' || keys || '):)') then
        raise 'The client may lack a key for the result. Nothing was changed.' using errcode = 'RSE01';
    end if;
    return result;
end $$;

-- Keep workers that cannot decrypt away from a saga. Passes on the result of the call that stored a ciphertext.
-- Encryption came with ledger version 5, and `_MIN_ENCRYPTED_VERSION` in worker/runtime/_ledger.py repeats that number.
create or replace function mark_encrypted(result jsonb, saga_id text) returns jsonb language plpgsql as $$
declare
    entered saga;
    this saga;
begin
    select * into entered from saga where id = saga_id and coalesce(min_version, 0) < 5 and n > 0 for no key update;
    if found then
        this := entered;
        this.min_version := 5;
        perform store('encrypt', entered, this, null, null);
    end if;
    return result;
end $$;

-- The digests of a step's request and of its approval request.
create or replace function stored_digests(effect_key text) returns jsonb language sql stable as $$
    select jsonb_build_object(
        'request', (select digest from effect where key = effect_key),
        'approval', (select digest from gate where key = effect_key))
$$;
