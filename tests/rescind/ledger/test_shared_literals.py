"""Names that are spelled out in several places agree. PostgreSQL accepts a misspelt one, which then matches nothing."""

import re
from pathlib import Path
from typing import get_args

from rescind import _core
from rescind._core.adapters._detection import ID_PREFIX, PREVIOUS_VALUE_PREFIX
from rescind._core.ledger._install import load_sql_scripts
from rescind._core.ledger._old_workers import OLDEST_SERVED_VERSION
from rescind._core.worker.lookup._fingerprints import _ROW_PREFIX, DECLARED_ID_PREFIX
from rescind._core.worker.runtime._ledger import _MIN_ENCRYPTED_VERSION
from rescind._operator._cases import CaseKind

SCRIPTS = {name: re.sub(r"-- .*", "", text) for name, text in load_sql_scripts().items()}
SQL = "\n".join(SCRIPTS.values())


def find_literals(pattern: str, sql: str = SQL) -> set[str]:
    """Return the quoted words in the pattern's matches, of which there must be some."""
    literals = set(re.findall(r"'(\w+)'", " ".join(re.findall(pattern, sql))))
    assert literals
    return literals


def test_sql_knows_exactly_the_fingerprint_prefixes_of_workers() -> None:
    prefixes = set(re.findall(r"starts_with\([^']*(?:'\w+', )?'(\w+:)'\)", SQL))
    assert prefixes == {DECLARED_ID_PREFIX, ID_PREFIX, PREVIOUS_VALUE_PREFIX, _ROW_PREFIX}


def test_sql_asks_only_for_indexes_that_are_built() -> None:
    built = set(re.findall(r"(?m)^    \('(\w+)', '\w+', (?!null)", SCRIPTS["indexes.sql"]))
    assert find_literals(r"has_index\(([^)]*)\)") <= built


def test_sql_reads_only_the_kind_of_stall_that_it_records() -> None:
    recorded = find_literals(r"record_stall\(saga_id, ('\w+')")
    assert find_literals(r"\bstall\b.*\bkind (?:=|<>) ('\w+')") == recorded
    assert recorded <= set(get_args(CaseKind))


def test_sql_searches_the_journal_only_for_events_that_are_written() -> None:
    written = find_literals(r"\bstore(?:_approval)?\(\s*('\w+'|case .*? end)")
    assert find_literals(r"\bevent (?:=|<>|in|not in) ('\w+'|\([^)]*\))") <= written


def test_sql_reads_only_members_of_a_journal_entry_that_are_written() -> None:
    """A writer is a key of `jsonb_build_object`, or of a dictionary that the client sends."""
    client = "\n".join(path.read_text() for path in Path(_core.__file__).parent.glob("ledger/*.py"))
    written = find_literals(r"(?:jsonb_build_object\(|,)\s*('\w+')(?=,)") | set(
        re.findall(r'"(\w+)":', client)
    )
    assert find_literals(r"\bbody (?:->>?|\?) ('\w+')") <= written


def test_sql_and_workers_agree_on_versions() -> None:
    assert f" else {OLDEST_SERVED_VERSION} end, 'last'" in SCRIPTS["calls.sql"]
    assert f"this.min_version := {_MIN_ENCRYPTED_VERSION};" in SCRIPTS["calls.sql"]
    assert f"coalesce(min_version, 0) < {_MIN_ENCRYPTED_VERSION} " in SCRIPTS["calls.sql"]
