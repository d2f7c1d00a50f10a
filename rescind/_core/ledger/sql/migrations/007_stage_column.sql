-- From version 6 (Rescind 0.4.0) to version 7 (0.5.0).

alter table effect add column if not exists stage text collate "C" not null default 'active', set (fillfactor = 80);

-- Rename the outdated indexes, so that indexes.sql builds their replacements. These are the index on the whole digest
-- and those that read `state`, which gave every change of a step new entries in all indexes. The test of the definition
-- lets a ledger of version 7 keep its indexes, which have the same names.
do $$
declare
    outdated name;
begin
    for outdated in
        select relname from pg_class
        where relnamespace = 'rescind'::regnamespace
          and relname in ('effect_stage', 'effect_undone', 'effect_for_people', 'effect_disputed', 'effect_request')
          and pg_get_indexdef(oid) ~ '\mstate\M|btree \(digest, '
    loop
        execute format('alter index %I rename to %I', outdated, outdated || '_outdated');
    end loop;
end $$;
