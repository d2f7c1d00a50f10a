-- The current tables, triggers and views. The script is repeatable, so an upgrade creates what is missing.
-- indexes.sql has most indexes.
--
-- A change to an existing table also needs a file in migrations/, listed in `_MIGRATIONS` of _install.py. A new column
-- goes last. In these tables it needs more:
--
--     saga, effect   Add it to the column lists in journal.sql, or the journal omits it. Add it to the UPDATE in `store`
--                    or `save_effect`, or its changes are lost. Leave it null in old rows, whose journals lack it.
--     gate           Add it to the `row(...)` in `ask`, and to the upsert in `store_approval`.
--     resource_use   Add it to the `row(...)` in `index_resources`.
--
-- The tables. A reader of one step needs only the first three.
--
--     saga                 One row for each saga. Every change locks it, and a takeover raises its epoch.
--      +- effect           One row for each step: its attempts, its result, and all that its undo needs.
--      +- journal          One hash-chained entry for each change of the saga or of one of its effects.
--
--     Approvals            gate, verified_namespace                                  approvals.sql, operators.sql
--     Unrepeated undos     unrepeated_undo                                           undo.sql, operators.sql
--     Retries in progress  retried_undo                                              journal.sql, operators.sql
--     Locks                resource_lock, lock_request                               locks.sql
--     Other sagas' writes  resource_use                                              conflicts.sql
--     Restarted workflows  workflow_owner, orphaned_saga                             restarts.sql
--     Search               saga_index                                                search.sql
--     Workers' queues      worker_route                                              routes.sql
--     Stalled sagas        stall                                                     recovery.sql
--     Daily digest         notice_case                                               digest.sql
--     Long waits           waiter, sweep_note                                        waiters.sql
--     Failover repair      watermark, saga_task_queue, scanned_run, known_attempt,   failover.sql
--                          incomplete_effect
--     Purged sagas         purged_saga, purged_effect, purged_undo                   retention.sql
--     Schema version       installed                                                 _install.py
--
-- The order of calls. Each is one transaction, which starts with `enter` and ends with `store` (journal.sql) if it
-- changes a saga. Calls in brackets are optional, and (...) is the worker's call to the provider.
--
--     Approval             ask -> decide, before the step's `begin`                  approvals.sql
--     Pivot                declare_pivot, before the step's `begin`                  pivot.sql
--     Step                 begin -> [remember] -> (call) -> finish                   forward.sql
--     Retry or reset       the same `begin` and `ask`, which may answer otherwise    repeats.sql
--     Unknown outcome      fence -> (lookup) -> settle                               settle.sql
--     Commit               seal -> promote, once the workflow has completed,         saga.sql, recovery.sql
--                          or immediately for a final commit
--     Rollback             open_unwind -> an undo for each step, newest first        saga.sql
--                          -> report
--     Undo                 undo_begin -> (compensation) -> [record_facts]            undo.sql
--                          -> [(lookup)] -> undo_finish, and give_up if it is stuck
--     Workflow has ended   sweep -> promote, or claim -> the same undos -> report    recovery.sql
--     Operator's decision  resolve, for a step that is stuck or in doubt             operators.sql

-- Sagas, effects and the journal --------------------------------------------------------------------------------------

create table if not exists saga (
    id       text collate "C" primary key,  -- <namespace ID>/<workflow ID>/<first run ID>[@<execution>][~<key>]
    state    text        not null default 'open',
    epoch    int         not null default 0,
    owner    text,
    report   jsonb,
    started  timestamptz not null default clock_timestamp(),
    n        bigint      not null default 0,          -- number of journal entries
    head     bytea       not null default ''::bytea,  -- hash of the last entry
    -- The effect keys of a partial undo in progress. `store` removes a key once its effect is no longer outstanding.
    part     text[]      not null default '{}',
    min_version int,                                  -- the ledger version whose features the saga uses
    labels   jsonb,                                   -- workflow type, reference (`dump_labels`) and `undo_within`
    undo_reason jsonb,                                -- why the saga, or its `part`, is being undone: see undo.sql
    pivots   text[]                                   -- the keys of the calls to its pivot: see pivot_state.sql
) with (fillfactor = 70);

create table if not exists effect (
    key          text collate "C" primary key,
    saga         text collate "C" not null references saga,
    seq          int[]       not null,                     -- position in the saga; an undo runs in reverse order
    tool         text        not null default '',
    version      int         not null default 0,
    repeat       text        check (repeat in ('deduplicated', 'looked_up', 'never')),
    digest       text        not null default '',
    request      jsonb,
    state        text        not null,
    fenced       boolean     not null default false,       -- new attempts are blocked
    attempt      int         not null default 0,           -- number of the last attempt
    unproven     int[]       not null default '{}',        -- attempts whose outcome is unknown
    landing      timestamptz not null default '-infinity', -- their latest in-flight deadline
    before       jsonb,                                    -- before-image; JSON null means that nothing existed
    result       jsonb,
    changed      boolean     not null default true,        -- false if the external state already matched
    found        boolean     not null default false,       -- found by a lookup; the attempt has not reported
    undo_try     int         not null default 0,           -- number of the last undo attempt
    undo_landing timestamptz not null default '-infinity', -- its in-flight deadline, until it reports
    dirty        boolean     not null default false,       -- applied twice, so it needs another undo
    restoration  jsonb,                                    -- grade and detail of the undo or of an operator's decision
    error        text,
    -- The remaining columns are null in rows from older versions, so that those rows still match their journals.
    landings          jsonb,    -- in-flight deadline of each attempt in `unproven`, if there are several
    unmade            int,      -- attempts that started too late to make a call; not counted
    undo_unmade       int,      -- the same for undo attempts
    origin            jsonb,    -- where and how the step ran, for its compensation: see `origin_of`
    permanent         boolean,  -- it is irreversible, or its request rules out an undo
    resources         text[],   -- paths that the step changes or relies on
    fields            text[],   -- hashed names of the fields that it sets; null for all
    detects_conflicts boolean,  -- whether its compensation restores earlier state
    fingerprint       text,     -- hash of a result that another call can share
    first_turn        bigint,   -- when it began and ended, in the order of `turn`: see conflicts.sql
    last_turn         bigint,
    conflict_saga     text,     -- the saga that the last undo attempt conflicted with
    facts             jsonb,    -- further evidence for the undo: see _facts.py
    -- `stage_of` the row, which is derived and so not journaled. The indexes read it instead of `state`, so that the
    -- usual end of an attempt adds no index entry. A cleared row from before version 7 keeps the default.
    stage text collate "C" not null default 'active'
) with (fillfactor = 80);

-- What an undo has left to do with an effect. It is stored, so a change to it needs a migration.
create or replace function stage_of(state text, changed boolean, dirty boolean, unproven int[], restoration jsonb)
returns text language sql immutable as $$
    select case
        when state = 'applied' and not changed and not dirty and unproven = '{}' then 'no_op'
        when state in ('intended', 'applied', 'undoing') then 'active'
        when state in ('stuck', 'in_doubt') then 'unresolved'
        when state = 'resolved' and restoration ->> 'grade' = 'residue' then 'residue'
        else 'cleared' end
$$;

create or replace function stage_of(e effect) returns text language sql immutable as $$
    select stage_of(e.state, e.changed, e.dirty, e.unproven, e.restoration)
$$;

-- Whether the effect is in one of the stages, which must not include 'cleared'. The test of the column lets an index
-- serve the search. The second test excludes rows that were cleared before version 7, whose column still says 'active'.
create or replace function is_in_stage(e effect, stages text[]) returns boolean language sql immutable as $$
    select e.stage = any (stages) and stage_of(e) <> 'cleared'
$$;

-- An upgrade from before version 7 fills in `stage`. This is not in migrations/, because those files run before
-- `stage_of` is created. Cleared rows are skipped, so that the upgrade does not rewrite most of the table.
--
-- In a large table, `_PREPARE_SQL` of _install.py has built the index effect_unstaged, so that steps do not wait for a
-- scan. The condition in parentheses must match that index.
set local enable_seqscan = off;
update effect set stage = stage_of(effect)
where (select max(version) from installed) < 7 and (not changed or state in ('stuck', 'in_doubt', 'resolved'))
  and stage_of(effect) not in (stage, 'cleared');
set local enable_seqscan to default;
drop index if exists effect_unstaged;

create table if not exists journal (
    saga  text collate "C" not null,
    n     bigint      not null,
    at    timestamptz not null,
    event text        not null,
    body  jsonb       not null,
    hash  bytea       not null,
    primary key (saga, n)
);

-- Finds the sagas that are no longer live: see search.sql. The rows are derived, so they are not journaled.
create table if not exists saga_index (
    saga          text collate "C" not null references saga on delete cascade,
    term          bigint           not null,  -- `index_key` of 'all', of a tool or of a reference's digest
    workflow_type bigint           not null,  -- its `index_key`
    status        text collate "C" not null,
    started       timestamptz      not null,
    primary key (saga, term)
);

-- Approvals and operators ---------------------------------------------------------------------------------------------

-- Approval requests.
create table if not exists gate (
    key     text collate "C" primary key,                  -- the effect key, or `undo_approval_key` for an undo
    saga    text collate "C" not null references saga,
    digest  text        not null,                          -- of the tool, request and key being approved
    run     text        not null,                          -- the Temporal run that may use the approval
    shown   jsonb       not null,                          -- step, workflow, tool and request, for approvers
    people  int         not null,                          -- number of distinct approvers required
    lasts   float8      not null,                          -- seconds to approve, and again to use the approval
    asked   timestamptz not null,
    until   timestamptz not null,
    given   jsonb       not null default '[]',             -- approver, identity, note, time and ID (`word`) of each
    refused jsonb,                                         -- the same for a rejection
    state   text        not null check (state in ('waiting', 'granted', 'used', 'rejected', 'expired')),
    past    text[]      not null default '{}',             -- decision IDs of earlier requests for this key
    tool    text                                           -- for filters, because `shown` may be encrypted
);

-- An index of the effects for which `is_unrepeated` may hold, which an upgrade need not build from the whole of `effect`.
create table if not exists unrepeated_undo (key text collate "C" primary key references effect on delete cascade);

-- The effects that were unresolved, and whose undo is now due or running. Operators see them in their `listed_state`
-- until that undo ends. The rows are derived, so they are not journaled.
create table if not exists retried_undo (
    key          text collate "C" primary key references effect on delete cascade,
    listed_state text not null check (listed_state in ('stuck', 'in_doubt'))
);

-- Namespaces in which a worker has an operator policy. Workers renew the rows, so the table needs no journal.
create table if not exists verified_namespace (
    namespace  text primary key,
    renewed_at timestamptz not null default now()
);

-- Locks, conflicts and restarts ---------------------------------------------------------------------------------------

-- Orders lock requests and the uses of a resource, independently of any clock.
create sequence if not exists turn;

-- Released locks are kept, because an undo takes them again.
create table if not exists resource_lock (
    saga  text collate "C" not null references saga on delete cascade,
    path  text collate "C" not null,
    name  text        not null,
    state text        not null check (state in ('held', 'quarantined', 'draining', 'released')),
    since timestamptz not null default clock_timestamp(),
    -- While draining, the in-flight deadline of an attempt that the committed saga left behind. While held, 'infinity'
    -- if the saga has committed and its workflow is still in the block.
    until timestamptz,
    primary key (saga, path)
);

create table if not exists lock_request (
    saga    text collate "C" not null references saga on delete cascade,
    request text collate "C" not null,  -- a step's effect key, a key for the declared locks, or 'undo'
    path    text collate "C" not null,
    name    text        not null,
    ticket  bigint      not null,       -- the position in the queue; 0 for an undo, which goes first
    since   timestamptz not null default clock_timestamp(),
    expires timestamptz not null        -- afterwards the request blocks no other, until its waiter renews it
);

-- An index of `used_paths`. Here `last_turn` also covers the compensation, and is the largest possible value while
-- a call is running. A saga's uses of a path form two groups, cleared and not. The latest use of a group covers the
-- others, so that a search passes the whole group in one step.
create table if not exists resource_use (
    key       text collate "C" not null references effect on delete cascade,
    path      text collate "C" not null,
    last_turn bigint not null,
    saga      text collate "C",  -- null if the use is in no group: its call is running, or it is from before version 6
    is_cleared boolean not null default false,  -- the effect is known to be absent or undone
    is_covered boolean not null default false,
    primary key (key, path)
);

-- The execution that may act for each workflow ID, represented by one of its sagas.
create table if not exists workflow_owner (
    workflow text collate "C" primary key,
    saga     text collate "C" not null unique references saga on delete cascade
);

-- Sealed sagas whose workflow Temporal no longer knows. Only an operator undoes them, so no restart waits for them.
create table if not exists orphaned_saga (saga text collate "C" primary key references saga on delete cascade);

-- Routing, recovery and failover --------------------------------------------------------------------------------------

-- Which queue the workers of a task queue poll, and for which tools. Identical workers share one row.
-- Workers renew their rows, so the table needs no journal and no repair after a failover.
create table if not exists worker_route (
    namespace  text not null,
    id         uuid not null,  -- hash of `route`
    task_queue text not null,
    route      jsonb not null,
    renewed_at timestamptz not null default now(),
    primary key (namespace, id)
);

-- Sagas that cannot make progress, as the sweeper last found them. The rows are not journaled. `stop_saga` also writes
-- the kind `unfinished`, from which `has_stopped` decides what an operator may confirm.
create table if not exists stall (
    saga    text collate "C" primary key references saga on delete cascade,
    since   timestamptz not null default clock_timestamp(),
    kind    text not null,
    problem text not null,
    action  text not null
);

-- Workflows that want to be woken when a saga changes: see waiters.sql.
create table if not exists waiter (
    saga           text collate "C" references saga on delete cascade,
    key            text collate "C",  -- of the awaited effect; empty for a reconciliation, as are the run and the activity
    run_id         text collate "C",
    workflow_id    text not null,
    activity_id    text not null,
    settle_seconds float8 not null,
    seen           text not null,     -- its `view_for_waiter`, and since when it has had that
    since          timestamptz not null default now(),
    due            timestamptz,       -- when to check it, after the saga has changed
    primary key (saga, key, run_id)
);
create index if not exists waiter_due on waiter (due) where due is not null;

-- The sweeper's last conclusive answer about a saga's workflow. `SweepNote` describes the columns.
create table if not exists sweep_note (
    saga         text collate "C" primary key references saga on delete cascade,
    n            int not null,
    run_state    text not null,
    is_forgotten boolean
);

-- What detects lost writes in each namespace, and the state of their repair: see failover.sql.
create table if not exists watermark (
    namespace   text   collate "C" primary key,
    n           bigint not null default 0,  -- number of sweeps
    behind      bigint,                     -- Temporal's count, while the ledger is behind
    said_by     text,                       -- who last marked the ledger as in sync, and when
    said_at     timestamptz,
    looked_at   timestamptz not null default clock_timestamp(),  -- the last sweep
    timeline    text,                       -- the PostgreSQL timeline on which the ledger is complete
    complete_at timestamptz,                -- no write before this time can be missing
    paused_at   timestamptz,                -- when a worker noticed the failover
    repairer    text,                       -- the worker that repairs, until `lease_until`
    lease_until timestamptz,
    earlier_release_at   timestamptz,       -- when a worker that does not record its task queue was last seen
    has_lost_writes      boolean,           -- the current pause has found evidence of a loss
    is_declared_lossless boolean            -- `said_by` ended the last pause without a repair
);

-- The task queues on which a worker with the plugin has run workflows. A repair reads only their histories.
create table if not exists saga_task_queue (namespace text collate "C", name text collate "C", primary key (namespace, name));

-- During a repair: the workflow runs whose history has been read and has nothing to restore.
create table if not exists scanned_run (
    namespace text collate "C" not null,
    repair    text collate "C" not null,  -- see `current_repair`
    run_id    text collate "C" not null,
    primary key (namespace, repair, run_id)
);

-- During a repair: the Temporal attempts of a forward activity that a worker has either restored or knows made no call.
create table if not exists known_attempt (
    saga      text collate "C" not null,
    key       text collate "C" not null,
    scheduled timestamptz not null,
    attempt   int not null,
    primary key (key, scheduled, attempt)
);

-- Rebuilt effects that lack the settings of their tool until a worker that has the tool adds them.
create table if not exists incomplete_effect (key text collate "C" primary key references effect on delete cascade);

-- The sagas that have had a shared notice since its last digest: see digest.sql. The rows are not journaled.
create table if not exists notice_case (
    namespace  text collate "C" not null,
    cause      text collate "C" not null,  -- the notice's key
    saga       text collate "C" not null,  -- without the namespace
    task_queue text,
    finding    jsonb,                      -- the notice's text, which has only names; null if it was sent at once
    at         timestamptz not null default now()
);
create unique index if not exists notice_case_once on notice_case (namespace, hashtextextended(cause || '/' || saga, 0));
create index if not exists notice_case_age on notice_case (namespace, at);

-- Tombstones ----------------------------------------------------------------------------------------------------------

-- What remains of a purged saga, so that it is never mistaken for one that did not run.
create table if not exists purged_saga (
    id          text collate "C" primary key,
    state       text        not null,
    has_effects boolean     not null,  -- a step was still applied, or resolved with residue
    started     timestamptz not null,
    purged      timestamptz not null default clock_timestamp(),
    n           bigint      not null,  -- the length and last hash of the journal, which identify it in an export
    head        bytea       not null
);

-- The hashes that conflict detection needs of each effect that was still applied: one row per resource, or one without.
create table if not exists purged_effect (
    saga        text collate "C" not null,
    path        text collate "C",
    last_turn   bigint,
    changed     boolean not null,
    fields      text[],
    digest      text,  -- null unless another call can share the effect
    fingerprint text,
    completed   timestamptz,  -- these two are for `is_name_reused`, and are null in rows from before version 10
    detected    text
);

-- The last purged saga that undid an effect with an ID, because a provider can return that ID again at any time.
create table if not exists purged_undo (
    path text collate "C" primary key,  -- the `id_path`
    saga text collate "C" not null,
    turn bigint not null
);

-- Triggers ------------------------------------------------------------------------------------------------------------

-- The installer generates legal_effect_change and legal_saga_change from protocol/_states.py. The state ''
-- means that the row did not exist.
create or replace function check_transition() returns trigger language plpgsql as $$
declare
    before text := case when tg_op = 'UPDATE' then old.state else '' end;
    legal boolean := case tg_table_name
        when 'saga' then rescind.legal_saga_change(before, new.state)
        else rescind.legal_effect_change(before, new.state)
    end;
begin
    if not legal then
        raise 'A % cannot go from "%" to "%". Nothing was changed.', tg_table_name, before, new.state
            using errcode = 'RS003';
    end if;
    return new;
end $$;

drop trigger if exists transition on saga;
create trigger transition before update of state on saga
    for each row when (old.state is distinct from new.state) execute function check_transition();
drop trigger if exists birth on saga;
create trigger birth before insert on saga for each row execute function check_transition();

drop trigger if exists transition on effect;
create trigger transition before update of state on effect
    for each row when (old.state is distinct from new.state) execute function check_transition();
drop trigger if exists birth on effect;
create trigger birth before insert on effect for each row execute function check_transition();

-- Only a purge may delete entries. Disabling the trigger for it would block all writers.
create or replace function reject_journal_change() returns trigger language plpgsql as $$
begin
    if tg_op = 'DELETE' and exists (select from rescind.purged_saga where id = old.saga) then
        return old;
    end if;
    raise 'The journal is append-only; % is not allowed. Nothing was changed.', lower(tg_op)
        using errcode = 'RS003';
end $$;

drop trigger if exists append_only on journal;
create trigger append_only before update or delete on journal for each row execute function reject_journal_change();
drop trigger if exists never_emptied on journal;
create trigger never_emptied before truncate on journal for each statement execute function reject_journal_change();

-- Workers stop at this SQLSTATE, as after a takeover. The epoch -1 identifies a purge.
create or replace function reject_purged_saga() returns trigger language plpgsql as $$
begin
    if exists (select from rescind.purged_saga where id = new.id) then
        raise 'Saga % has finished and was purged. Nothing was changed.', new.id
            using errcode = 'RS001', detail = '-1|rescind ledger purge|' || new.id;
    end if;
    return null;
end $$;

-- It runs after the insert, which waits for a concurrent purge of the saga.
drop trigger if exists not_purged on saga;
create trigger not_purged after insert on saga for each row execute function reject_purged_saga();

-- Views, which readers may select from --------------------------------------------------------------------------------

-- The lateral join counts effects per saga, so that a query for a few sagas does not scan the others.
create or replace view sagas as
select s.id, s.state, s.epoch, s.owner, s.started, s.report, counted.*
from saga as s cross join lateral (
    select count(*) as effects,
        count(*) filter (where e.state in ('intended', 'applied', 'undoing', 'stuck', 'in_doubt')) as standing,
        count(*) filter (where e.state in ('stuck', 'in_doubt')) as needs_person,
        count(*) filter (where e.state = 'resolved' and e.restoration ->> 'grade' = 'residue') as left_standing
    from effect as e where e.saga = s.id) as counted;

create or replace view effects as
select saga, seq, key, tool, version, state, fenced, attempt, unproven, landing, changed, dirty, undo_try,
    request, before, result, restoration, error,
    -- A lookup found the effect, and the attempt that applied it has not reported.
    found and (facts ? 'is_completed') is not true as recovered_by_lookup,
    stage = 'unresolved' as needs_operator  -- stuck or in doubt; unlike `state`, this is indexed
from effect;

create or replace view standing as
select e.saga, s.state as saga_state, e.seq, e.key, e.tool, e.state, e.result, e.error
from effect as e join saga as s on s.id = e.saga
where e.state in ('intended', 'applied', 'undoing', 'stuck', 'in_doubt');

create or replace view history as
select saga, n, at, event, body, encode(hash, 'hex') as hash,
    coalesce((body -> 'effect' -> 'found')::boolean, false)
        and (body #> '{effect,facts}' ? 'is_completed') is not true as recovered_by_lookup
from journal;

create or replace view purged_sagas as
select id, state, has_effects, started, purged, n, encode(head, 'hex') as head from purged_saga;
