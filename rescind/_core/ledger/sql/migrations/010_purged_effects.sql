-- From version 9 (Rescind 0.7.0) to version 10 (0.8.0).

alter table if exists purged_effect
    add column if not exists completed timestamptz,
    add column if not exists detected text;
