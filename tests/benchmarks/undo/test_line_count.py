"""The count of each contestant's saga and recovery code."""

from benchmarks.undo.line_count import (
    SHARED_RECOVERY_MODULE,
    LineCount,
    count_code_lines,
    count_contestant_lines,
)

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


def test_line_count_includes_only_code_lines():
    """Only the decorator, the signature and the three lines of the statement count."""
    assert count_code_lines(SOURCE) == LineCount(5, 0)


def test_statement_marked_for_termination_is_counted_separately():
    """A marked statement is counted separately, with its decorator and body."""
    assert count_code_lines(SOURCE.replace("# A comment.", "# for termination")) == LineCount(0, 5)
    assert count_code_lines(SOURCE.replace("    return", "    # for termination\n    return")) == LineCount(
        2, 3
    )


def test_line_count_includes_only_shared_helpers_in_use(tmp_path, monkeypatch):
    """A contestant is charged for the helpers that it imports and those that they use, and for no others."""
    imports = {
        "one": "Call",
        "indirect": "undo_if_applied",
        "both": "Call, undo_if_applied",
        "constant": "FINAL_ERRORS",
    }
    (tmp_path / "alone.py").write_text(SOURCE)
    for module, names in imports.items():
        (tmp_path / f"{module}.py").write_text(f"{SOURCE}from {SHARED_RECOVERY_MODULE} import {names}\n")
    monkeypatch.syspath_prepend(tmp_path)
    lines = {module: count_contestant_lines(module).saga for module in ("alone", *imports)}
    assert lines == {"alone": 5, "constant": 6, "one": 11, "indirect": 17, "both": 17}


def test_contestant_is_charged_for_the_one_that_it_extends():
    base, extension = (f"benchmarks.undo.contestants.rescind_{name}" for name in ("undoable", "no_repeat"))
    assert count_contestant_lines(extension) == count_contestant_lines(base)
