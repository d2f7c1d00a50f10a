-- Lets workers call every overload of the named functions. Call it after they are created or replaced.

create or replace function grant_to_workers(variadic names text[]) returns void language plpgsql as $$
declare
    signature regprocedure;
begin
    for signature in
        select oid from pg_proc where pronamespace = 'rescind'::regnamespace and proname = any (names)
    loop
        -- A fixed search_path prevents a caller's own objects from shadowing the ledger's. The other settings are
        -- attached to the function because a connection pooler does not preserve session settings.
        execute format('alter function %s security definer set search_path = pg_catalog, rescind, pg_temp '
                       'set timezone = ''UTC''', signature);
        execute format('grant execute on function %s to rescind_worker', signature);
    end loop;
end $$;
