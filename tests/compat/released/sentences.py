"""Describe the text that one release stores and another parses or hashes."""

import ast
import re
from typing import Any

from rescind._core.contract import _sentences
from rescind._core.contract._sensitive import MASK
from rescind._core.protocol._formatting import format_hashed_summary
from tests.compat.discovery import ROOT

_OTHER_SENTENCES = {
    "rescind/_core/recovery/_undo_workflow.py": r"^(saga|who|why|critical|steps|request|waived)$",
    "rescind/tools/ecs/service.py": r"already runs the tag|do not show which build",
    "rescind/tools/git/branch.py": r"tagger Rescind",
    "rescind/tools/postgres/_logical_schema.py": r"^the table column $",
    "rescind/tools/postgres/_manual_undo.py": r" remain in $",
    "rescind/tools/postgres/_migration_models.py": r"own down leaves different",
    "rescind/tools/postgres/_table_diff.py": r"^(rows of|values in the column| of) $",
    "rescind/tools/postgres/_transaction.py": r"^Made by Rescind",
    "rescind/tools/postgres/_trial.py": (
        r" remain in $|would lose|which `down`|(not|to) restore$|could change existing|cannot be compared|^, and $"
        r"|undo is unverified|without approval|position of the sequence|^(large objects|all ?|some)$"
        r"|^the (migration|extension) $"
    ),
    "rescind/tools/postgres/_undo_migration.py": r"^the table column $",
    "rescind/tools/postgres/_undo_old_migration.py": r"^the table $",
}
"""Selects the bundled tools' sentences, and the hashed field names of an undo. A path may follow a move."""

_EMAIL_WORKFLOWS = ("workflows/book_trip.py", "workflows/fulfil_order.py")
"""Their confirmation emails are requests, whose digests must be the same after a reset."""


def _list_literals(node: ast.AST) -> list[str]:
    """Return the string literals and the fixed parts of f-strings, without docstrings."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return []
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return [node.value]
    return [text for child in ast.iter_child_nodes(node) for text in _list_literals(child)]


def _list_other_sentences() -> list[str]:
    texts = []
    for path, pattern in _OTHER_SENTENCES.items():
        literals = _list_literals(ast.parse((ROOT / path).read_bytes()))
        texts += {text for text in literals if re.search(pattern, text)}
    for path in _EMAIL_WORKFLOWS:
        for node in ast.parse((ROOT / path).read_bytes()).body:
            if isinstance(node, ast.FunctionDef) and node.name == "_build_confirmation_email":
                texts += _list_literals(node)
    return sorted(texts)


def snapshot_sentences() -> dict[str, Any]:
    """Return every constant of `_sentences`, and the other sentences once for each file that has them."""
    return {
        "constants": {name: text for name, text in vars(_sentences).items() if name.isupper()},
        "others": _list_other_sentences(),
        "hashed summary": format_hashed_summary("bank.pay", {"card": MASK, "cents": 5, "note": "x" * 500}),
    }
