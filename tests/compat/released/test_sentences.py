"""Text that a release stored, and that the current code parses or hashes, has not been reworded."""

import pytest

from rescind._core.contract._sentences import KEEP_OWNER, LOST_BEFORE_IMAGE_MARK, POSSIBLE_DUPLICATE_MESSAGE
from tests.compat.discovery import ROOT
from tests.compat.released.compare import find_breaks, list_releases, load_snapshot
from tests.compat.released.sentences import snapshot_sentences


def test_sentences_of_the_last_release_are_unchanged() -> None:
    """`test_stored_names.py` compares all stored names of every release, which is too slow for `make test`."""
    released = load_snapshot(f"{list_releases('stored_names.json')[-1]}/stored_names.json")["sentences"]
    current = snapshot_sentences()
    assert set(released["others"]) <= set(current["others"])  # This failure names the sentence.
    assert find_breaks(released, current) == []


@pytest.mark.parametrize(
    ("path", "literal"),
    [
        ("_core/ledger/sql/forward.sql", f"'{POSSIBLE_DUPLICATE_MESSAGE}'"),
        ("_core/ledger/sql/operators.sql", f"'{KEEP_OWNER}'"),
        ("_core/ledger/sql/failover.sql", f'"{LOST_BEFORE_IMAGE_MARK}"'),
        ("tools/postgres/_logical_schema.py", "'the ' || named.type || ' ' || named.identity"),
        ("tools/postgres/_schema_snapshot.py", "'the table ' ||"),
    ],
)
def test_sql_writes_the_text_that_python_reads(path: str, literal: str) -> None:
    assert literal in (ROOT / "rescind" / path).read_text()
