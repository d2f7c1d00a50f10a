"""The SQL script parser ends in a result or in an error with a line, and rejects oversized text."""

import os
import random

import pytest

from rescind.tools.postgres._migration_file import parse_down, parse_up
from rescind.tools.postgres._relations import _iter_target_names
from rescind.tools.postgres._statement_parser import MAX_SCRIPT_CHARS, MAX_SCRIPT_DEPTH, ScriptError

FRAGMENTS = [
    *"'\"$\\;;;().,\n\n\r\t\0\ufeff\xa0\ud800é1",
    *("E'", "''", "$$", "$a$", "${x}", "/*", "*/", "--", "\\restrict k", "'a;b'", '"q"', "t", "t.u"),
    *("BEGIN", "COMMIT", "END", "BEGIN ATOMIC", "CREATE FUNCTION", "SELECT 1", "SET lock_timeout"),
    *("UPDATE", "DROP TABLE", "IF EXISTS", "ONLY", "INSERT INTO", "ALTER DATABASE", "REINDEX"),
    *("\n-- migrate:up\n", "\n-- migrate:down\n", "\n-- +goose Up\n", "\n-- Down\n", "-- Running upgrade a"),
]


def test_random_text_gives_statements_or_an_error_with_a_line():
    rng, parsed = random.Random(0), 0
    for _ in range(500_000 if os.environ.get("RESCIND_SOAK") else 5_000):
        up, down = (rng.choice(["", " "]).join(rng.choices(FRAGMENTS, k=rng.randint(1, 12))) for _ in "12")
        try:
            script = parse_up(up) + parse_down(up, down)
        except ScriptError as error:
            assert 1 <= error.line <= 1 + sum(map((up + down).count, "\r\n")), (up, down)  # noqa: PT017  (either outcome is valid)
            continue
        parsed += 1
        list(_iter_target_names(script))
        assert all(s.text.encode() and (s.text in up or s.text in down) for s in script), (up, down)
    assert parsed > 100


@pytest.mark.parametrize(
    ("start", "unit", "count", "reason"),
    [
        ("", "SELECT 1;", MAX_SCRIPT_CHARS // 9 + 1, "longer than"),
        ("SELECT ", "(", 1_000_000, "nested"),
        ("", "/*", 1_000_000, "nested"),
        ("SELECT '", "x", 2_000_000, "never closed"),
        ("SELECT E'", "\\'", 100_000, "never closed"),
        ("SELECT $a$", "$a ", 500_000, "never closed"),
        ("-- migrate:", "-", 500_000, "not supported"),
        ("\\", "x", 1_000_000, "psql command"),
    ],
)
def test_extreme_text_is_rejected_briefly(start, unit, count, reason):
    with pytest.raises(ScriptError, match=reason) as caught:
        parse_up(start + unit * count)
    assert len(str(caught.value)) < 300


def test_text_at_the_depth_limit_is_parsed():
    assert len(parse_up(f"SELECT {'(' * MAX_SCRIPT_DEPTH}1{')' * MAX_SCRIPT_DEPTH}; SELECT (1)")) == 2


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("ALTER DATABASE app SET timezone = 'UTC'", "outside the schema"),
        ("ALTER DATABASE app SET default_tablespace = fast", "outside the schema"),
        ("ALTER DATABASE app SET TABLESPACE fast", "cannot run in a transaction"),
        ("SAVEPOINT a", "own transaction"),
        ("COPY orders FROM STDIN", "exchanges data"),
    ],
)
def test_unsupported_statement_is_rejected_with_its_own_reason(statement, reason):
    with pytest.raises(ScriptError, match=reason):
        parse_up(statement)
