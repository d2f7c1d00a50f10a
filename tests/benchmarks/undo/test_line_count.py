"""The count of each contestant's saga and recovery code."""

from benchmarks.undo.line_count import SHARED_RECOVERY_MODULE, count_code_lines, count_contestant_lines

SOURCE = '''"""A module."""
from os import (
    path,
)

# A comment.
@decorated
def undo():
    """A docstring
    of two lines."""
    return [
        "# text",
    ]

class Saga:
    title = "not counted"
'''


def test_code_lines():
    """Only the decorator, the signature and the three lines of the statement count."""
    assert count_code_lines(SOURCE) == 5


def test_shared_helpers(tmp_path, monkeypatch):
    """They count for a contestant that imports them, and for no other."""
    (tmp_path / "alone.py").write_text(SOURCE)
    (tmp_path / "helped.py").write_text(f"{SOURCE}from {SHARED_RECOVERY_MODULE} import Call\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert count_contestant_lines("alone") == 5
    assert count_contestant_lines("helped") == 5 + count_contestant_lines(SHARED_RECOVERY_MODULE) > 5
