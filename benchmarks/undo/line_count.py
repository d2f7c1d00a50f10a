"""Counts the lines of saga and recovery code that a contestant needs."""

import ast
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

_CONTESTANTS = "benchmarks.undo.contestants"

SHARED_RECOVERY_MODULE = f"{_CONTESTANTS}.by_hand"
"""Each helper in this module counts for the contestants that use it."""

TERMINATION_MARKER = "# for termination"
"""A comment that marks the statement below it as needed only to recover from termination."""


@dataclass(frozen=True)
class LineCount:
    """The lines of the saga with its recovery code, and the additional ones for termination."""

    saga: int
    termination: int


def count_contestant_lines(module: str) -> LineCount:
    """Count the code in a contestant's module, and in the contestant and recovery helpers that it imports."""
    source = _read_source(module)
    imports = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.ImportFrom)]
    names = {name.name for node in imports if node.module == SHARED_RECOVERY_MODULE for name in node.names}
    bases = [
        _read_source(node.module)
        for node in imports
        for name in node.names
        if node.module and node.module.startswith(_CONTESTANTS) and name.name == "Saga"
    ]
    return count_code_lines("\n".join([*bases, source, *_find_used_helpers(names)]))


def count_code_lines(source: str) -> LineCount:
    """Count lines, except blank ones, comments, docstrings, imports and the benchmark's adapter class `Saga`."""
    lines = dict(enumerate(map(str.strip, source.splitlines()), 1))
    code = {number for number, line in lines.items() if line and not line.startswith("#")}
    termination = set[int]()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.stmt):
            span = _get_span(node)
            if _is_uncounted(node):
                code.difference_update(span)
            elif lines.get(span.start - 1) == TERMINATION_MARKER:
                termination.update(span)
    return LineCount(len(code - termination), len(code & termination))


def _find_used_helpers(names: set[str]) -> list[str]:
    """Return the source of these shared helpers, and of the earlier ones that they use."""
    source = _read_source(SHARED_RECOVERY_MODULE)
    lines, needed, used = source.splitlines(), set(names), list[str]()
    for node in reversed(ast.parse(source).body):
        mentioned = [each for each in ast.walk(node) if isinstance(each, ast.Name)]
        defined = mentioned[0].id if isinstance(node, ast.Assign) else getattr(node, "name", None)
        if defined in needed:
            needed.update(each.id for each in mentioned)
            used += (lines[number - 1] for number in _get_span(node))
    return used


def _get_span(node: ast.stmt) -> range:
    """Return a statement's line numbers, including its decorators."""
    first: ast.stmt | ast.expr = next(iter(getattr(node, "decorator_list", ())), node)
    return range(first.lineno, (node.end_lineno or node.lineno) + 1)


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
