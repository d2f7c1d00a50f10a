"""Refuses to upgrade a ledger under workers that it would no longer serve.

A worker checks the ledger's version only when it starts, and no worker says which release it runs. But one that
connected before the ledger had the oldest served version must be older than that version. So the installer looks for
such sessions in `pg_stat_activity`. A session counts if its role may call the ledger, and one of these holds:

- Its latest statement is a call to the ledger. An application's other sessions may share the workers' role.
- Its latest statement is hidden from the installer or only delimits a transaction, the ledger has never had the oldest
  served version, and some worker has just renewed its route. A ledger without routes cannot rule that out.

A worker that has connected again since that version was installed looks like a newer one, and is not noticed.
"""

OLDEST_SERVED_VERSION = 14
"""The ledger version of the previous release. `serves` in calls.sql tells the same to workers."""

PREVIOUS_RELEASE = "0.12.0"

# A fragment of the installation, which goes through `str.format`. The wait lets the sessions of stopped workers end.
# Assumes: the owner's role and search path, and the setting `rescind.installer`.
# Leaves: the same.
REJECT_OLD_WORKERS_TEMPLATE = f"""\
do $$
declare
    owner_name text := current_user;
    ledger_call oid := to_regprocedure('rescind.show(text)');  -- workers of every version may call it
    served_since timestamptz := (select min(at) from installed where version >= {OLDEST_SERVED_VERSION});
    may_have_workers boolean := served_since is null;
    deadline timestamptz := clock_timestamp() + interval '2 seconds';
    sessions text;
begin
    if coalesce((select max(version) from installed), {{version}}) >= {{version}} then
        return;
    end if;
    if may_have_workers and to_regclass('rescind.worker_route') is not null then
        may_have_workers := exists (select from worker_route where renewed_at > now() - interval '15 seconds');
    end if;
    perform set_config('role', current_setting('rescind.installer'), true);  -- which may see more of the sessions
    loop
        perform pg_stat_clear_snapshot();
        select string_agg(format('%s of %s', pid, usename), ', ' order by pid) into sessions
        from pg_stat_activity
        where datname = current_database() and pid <> pg_backend_pid()
          and has_function_privilege(usesysid, ledger_call, 'execute')
          and (served_since is null or backend_start < served_since)
          and case
              when query ~ '^select rescind[.]' then true
              when state is null or state = 'disabled' then may_have_workers
              when query ~ '^(BEGIN|COMMIT|ROLLBACK)' then may_have_workers
              else false end;
        exit when sessions is null;
        if clock_timestamp() > deadline then
            raise 'Workers older than Rescind {PREVIOUS_RELEASE} are connected, and the new ledger would not serve '
                'them. Nothing was changed. Either stop them and install again, or first upgrade the ledger and all '
                'workers to {PREVIOUS_RELEASE}. If they have stopped, close the sessions that a pooler or a console '
                'has kept. The sessions, by process ID: %.', sessions using errcode = '{{rejected}}';
        end if;
        perform pg_sleep(0.1);
    end loop;
    perform set_config('role', owner_name, true);
end $$;"""  # noqa: S608  (constants only)
