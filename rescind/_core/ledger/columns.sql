-- Columns added by later versions. A table is locked, briefly, only if its column is missing.

create or replace function add_column(table_name text, column_name text, definition text) returns void
language plpgsql as $$
begin
    if not exists (
        select from pg_attribute
        where attrelid = format('rescind.%I', table_name)::regclass and attname = column_name and not attisdropped
    ) then
        execute format('alter table rescind.%I add column %I %s', table_name, column_name, definition);
    end if;
end $$;

-- The effect keys of a partial undo in progress. `store` removes a key once its effect is no longer outstanding.
select add_column('saga', 'part', 'text[] not null default ''{}''');

-- These are null in rows from older versions, so that those rows still match their journals.
select add_column('effect', 'landings', 'jsonb');   -- in-flight deadline of each attempt in `unproven`, by number
select add_column('effect', 'unmade', 'int');       -- attempts that started too late to make a call; not counted
select add_column('effect', 'undo_unmade', 'int');  -- the same for undo attempts

-- Version 5, also null in older rows.
select add_column('saga', 'min_version', 'int');     -- workers of an earlier ledger version must not process the saga
select add_column('effect', 'origin', 'jsonb');      -- where and how the step ran, for its compensation
select add_column('effect', 'permanent', 'boolean'); -- it is irreversible, or its request rules out an undo

-- For conflict detection: see conflicts.sql.
select add_column('effect', 'resources', 'text[]');           -- paths that the step changes or relies on
select add_column('effect', 'fields', 'text[]');              -- hashed names of the fields that it sets; null for all
select add_column('effect', 'detects_conflicts', 'boolean');  -- whether its compensation restores earlier state
select add_column('effect', 'fingerprint', 'text');           -- hash of a result that another call can share
select add_column('effect', 'first_turn', 'bigint');
select add_column('effect', 'last_turn', 'bigint');
select add_column('effect', 'conflict_saga', 'text');         -- the saga that the last undo attempt conflicted with
