"""Reads docs/api.toml, and says what the reference shows of each name. Tests use this module, so it needs no Sphinx."""

import ast
import importlib
import inspect
import tomllib
from itertools import pairwise
from pathlib import Path
from types import ModuleType

from rescind import Tool

_API = tomllib.loads((Path(__file__).parents[1] / "api.toml").read_text(encoding="utf-8"))
NAMES_BY_MODULE: dict[str, list[str]] = _API["modules"]
ONLY_METHODS: dict[str, list[str]] = _API["only_methods"]


def is_internal_member(member: object) -> bool:
    """Return whether a member's docstring excludes it from the reference."""
    return "Called by the plugin." in (member.__doc__ or "")


def read_constant_docstring(module: ModuleType, name: str) -> str:
    """Return a tool's description, or else the docstring in the module that assigns the constant."""
    if isinstance(value := getattr(module, name), Tool):
        return value.description
    tree = ast.parse(inspect.getsource(module))
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module:
            for alias in node.names:
                if alias.name in ("*", name):
                    return read_constant_docstring(importlib.import_module(node.module), name)
    return _find_assignment_docstring(tree, name)


def _find_assignment_docstring(tree: ast.Module, name: str) -> str:
    for statements in pairwise(tree.body):
        match statements:
            case (
                ast.Assign(targets=[ast.Name(id=target)]) | ast.AnnAssign(target=ast.Name(id=target)),
                ast.Expr(value=ast.Constant(value=str(docstring))),
            ) if target == name:
                return inspect.cleandoc(docstring)
            case _:
                continue
    return ""
