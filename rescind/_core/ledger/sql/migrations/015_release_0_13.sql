-- From version 14 (Rescind 0.12.0) to version 15 (0.13.0).

-- No worker of 0.12.0 calls these overloads.
drop function if exists
    ask(text, int, text, text, text, int, float8, jsonb),
    find_undone_effect(text, text, text),
    promote(text);

-- Workers of 0.12.0 call `begin_step` by its old name, which a new ledger lacks.
do $migration$
begin
    if exists (select from pg_proc where pronamespace = 'rescind'::regnamespace and proname = 'begin') then
        create or replace function "begin"(
            saga_id text, caller_epoch int, effect_key text, place int[], tool_name text, tool_version int,
            tool_repeat text, request_digest text, request_body jsonb, ttl float8, run text, approval jsonb, options jsonb
        ) returns jsonb language plpgsql as $$
        begin
            return begin_step(saga_id, caller_epoch, effect_key, place, tool_name, tool_version,
                tool_repeat, request_digest, request_body, ttl, run, approval, options);
        end $$;
    end if;
end $migration$;
