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
    end loop;
end $$;

-- Give a role the privileges of a group: the functions above for workers, and all views for readers.
create or replace function grant_access(role_name text, group_name text) returns void language plpgsql as $$
declare
    privilege text;
begin
    execute format('grant usage on schema rescind to %I', role_name);
    for privilege in
        select 'execute on function ' || oid::regprocedure from pg_proc
        where group_name = 'rescind_worker' and pronamespace = 'rescind'::regnamespace and prosecdef
        union all
        select 'select on ' || oid::regclass from pg_class
        where group_name = 'rescind_reader' and relnamespace = 'rescind'::regnamespace and relkind = 'v'
    loop
        execute format('grant %s to %I', privilege, role_name);
    end loop;
end $$;

-- Extend access to new objects: for the groups, and for logins that an installer without CREATEROLE granted directly.
create or replace function refresh_grants() returns void language plpgsql as $$
begin
    perform grant_access(rolname, group_name)
    from pg_roles join (
        select oid, rolname::text from pg_roles where rolname in ('rescind_worker', 'rescind_reader')
        union
        select grantee, 'rescind_worker' from pg_proc, aclexplode(proacl)
        where pronamespace = 'rescind'::regnamespace and proname = 'begin' and grantee <> proowner
        union
        select grantee, 'rescind_reader' from pg_class, aclexplode(relacl)
        where oid = 'rescind.history'::regclass and privilege_type = 'SELECT' and grantee <> relowner
    ) as granted (oid, group_name) using (oid);
end $$;
