-- From version 4 (Rescind 0.2.0) to version 5 (0.3.0). schema.sql creates the new tables and views.

alter table saga add column if not exists min_version int;

alter table effect
    add column if not exists origin jsonb,
    add column if not exists permanent boolean,
    add column if not exists resources text[],
    add column if not exists fields text[],
    add column if not exists detects_conflicts boolean,
    add column if not exists fingerprint text,
    add column if not exists first_turn bigint,
    add column if not exists last_turn bigint,
    add column if not exists conflict_saga text;

alter table watermark
    add column if not exists timeline text,
    add column if not exists complete_at timestamptz,
    add column if not exists paused_at timestamptz,
    add column if not exists repairer text,
    add column if not exists lease_until timestamptz;

drop function if exists unfinished_ids(text, text, int);

-- Only development builds before 0.3.0 had these signatures.
drop function if exists force_release(text, text, text, text);
drop function if exists restore_saga(text, text, int, text, text[]);
