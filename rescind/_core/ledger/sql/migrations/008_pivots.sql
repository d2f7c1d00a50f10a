-- From version 7 (Rescind 0.5.0) to version 8 (0.6.0).

alter table saga add column if not exists pivots text[];
