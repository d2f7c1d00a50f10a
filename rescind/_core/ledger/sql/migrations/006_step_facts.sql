-- From version 5 (Rescind 0.3.0) to version 6 (0.4.0).

alter table effect add column if not exists facts jsonb;
alter table gate add column if not exists tool text;
alter table saga add column if not exists labels jsonb;
alter table saga add column if not exists undo_reason jsonb;
alter table watermark add column if not exists earlier_release_at timestamptz,
    add column if not exists has_lost_writes boolean, add column if not exists is_declared_lossless boolean;
alter table if exists resource_use add column if not exists saga text collate "C",
    add column if not exists is_cleared boolean not null default false,
    add column if not exists is_covered boolean not null default false;

-- This empty table is a marker. It tells cleanup.sql to fill `saga_index`, which would take too long while the tables
-- are locked.
do $$
begin
    if (select max(version) from installed) < 6 then
        create table if not exists unindexed_sagas ();
    end if;
end $$;
