"""Counts the lines of saga and recovery code that a contestant needs."""

from __future__ import annotations

import ast
from importlib.util import find_spec
from pathlib import Path

SHARED_RECOVERY_MODULE = "benchmarks.undo.contestants.by_hand"
"""Counted for each contestant that imports from it."""


def count_contestant_lines(module: str) -> int:
    """Count the code in a contestant's module and the recovery helpers that it imports."""
    source = _read_source(module)
    imported = {node.module for node in ast.walk(ast.parse(source)) if isinstance(node, ast.ImportFrom)}
    shared = _read_source(SHARED_RECOVERY_MODULE) if SHARED_RECOVERY_MODULE in imported else ""
    return count_code_lines(source) + count_code_lines(shared)


def count_code_lines(source: str) -> int:
    """Count lines, except blank ones, comments, docstrings, imports and the benchmark's adapter class `Saga`."""
    skipped = {
        number
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.stmt) and _is_uncounted(node)
        for number in range(node.lineno, (node.end_lineno or node.lineno) + 1)
    }
    lines = (line.strip() for number, line in enumerate(source.splitlines(), 1) if number not in skipped)
    return sum(bool(line) and not line.startswith("#") for line in lines)


def _is_uncounted(node: ast.stmt) -> bool:
    match node:
        case ast.Import() | ast.ImportFrom() | ast.Expr(ast.Constant(str())) | ast.ClassDef(name="Saga"):
            return True
        case _:
            return False


def _read_source(module: str) -> str:
    spec = find_spec(module)
    if spec is None or spec.origin is None:
        raise ModuleNotFoundError(f"{module} has no source file")
    return Path(spec.origin).read_text()
