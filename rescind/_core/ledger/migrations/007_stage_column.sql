-- From version 6 (Rescind 0.4.0) to version 7 (0.5.0).

alter table effect add column if not exists stage text collate "C" not null default 'active', set (fillfactor = 80);

-- schema.sql replaces these, which read `state` and so gave every change of a step new entries in all indexes.
drop index if exists effect_stage, effect_undone, effect_for_people, effect_disputed;
drop index if exists effect_request;  -- and this one with a narrower index
