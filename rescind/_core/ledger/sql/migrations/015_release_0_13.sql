-- From version 14 (Rescind 0.12.0) to version 15 (0.13.0).

-- No worker of 0.12.0 calls these overloads.
drop function if exists
    ask(text, int, text, text, text, int, float8, jsonb),
    find_undone_effect(text, text, text),
    promote(text);
