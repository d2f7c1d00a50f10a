-- From version 3 (Rescind 0.1.0) to version 4 (0.2.0).

alter table effect
    add column if not exists landings jsonb,
    add column if not exists unmade int,
    add column if not exists undo_unmade int;
