"""Reads the guides: the written pages, the samples to which they link, and the files of `rescind init`."""

import ast
import importlib
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import ModuleType

from tests.compat.discovery import ROOT
from tests.docs.pages import text

_PROJECT = ROOT / "rescind/cli/project"


@cache
def read_pages() -> str:
    """Return the text of all written pages."""
    pages = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")), _PROJECT / "README.md.txt"]
    return "\n".join(text(str(page)) for page in pages)


def _list_sample_files() -> Iterator[Path]:
    yield from _PROJECT.glob("*.py.txt")
    for link in set(re.findall(r"\]\((?:docs/)?(samples/[^)#]+)", read_pages())):
        path = ROOT / "docs" / link
        yield from path.rglob("*.py") if path.is_dir() else [path]


@cache
def read_programs() -> list[str]:
    """Return each Python block and each sample file."""
    blocks = re.findall(r"^ *```python\n(.*?)^ *```", read_pages(), re.DOTALL | re.MULTILINE)
    return [
        *map(textwrap.dedent, blocks),
        *(file.read_text(encoding="utf-8") for file in _list_sample_files()),
    ]


@cache
def list_code_words() -> set[str]:
    """Return the words of all code spans, code blocks and samples."""
    code = re.findall(r"```.*?```|`[^`]+`", read_pages(), re.DOTALL)
    return set(re.findall(r"\w+", "\n".join([*code, *read_programs()])))


def list_imports(program: str) -> set[str]:
    """Return the dotted paths that a program imports from `rescind`. The program may be a fragment."""
    pattern = r"^ *(from rescind\b\S* import (?:\([^)]*\)|.*)|import rescind\b.*)"
    paths: set[str] = set()
    for node in ast.parse("\n".join(re.findall(pattern, program, re.MULTILINE))).body:
        prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
        paths |= {prefix + alias.name for alias in node.names}
    return paths


def _find_child(module: str, name: str) -> object | None:
    try:
        return importlib.import_module(f"{module}.{name}")
    except ModuleNotFoundError:
        return getattr(importlib.import_module(module), name, None)


def _trim_path(dotted: str) -> str:
    """Return the module or the module's name with which a path starts.

    `rescind.Saga.commit` gives `rescind.Saga`, and the SQL function `rescind.begin` gives `rescind`.
    """
    path, *parts = dotted.split(".")
    for part in parts:
        child = _find_child(path, part)
        if child is None:
            break
        path = f"{path}.{part}"
        if not inspect.ismodule(child):
            break
    return path


def list_spelled_paths(prose: str) -> set[str]:
    """Return the modules and names that a text spells out, as in `help("rescind.Saga")`."""
    return set(map(_trim_path, set(re.findall(r"(?<![\w./-])rescind(?:\.\w+)+", prose))))


@cache
def list_shown_paths() -> set[str]:
    """Return each module and name of `rescind` that the guides import or spell out."""
    imported = {path for program in read_programs() for path in list_imports(program)}
    return imported | list_spelled_paths("\n".join([read_pages(), *read_programs()]))


def _list_exports(module: ModuleType) -> list[str]:
    """Return a module's public names, except the activities of ready-made tools, which also name their steps."""
    own = [
        name
        for name, value in vars(module).items()
        if str(getattr(value, "__module__", "")).startswith("rescind.")
    ]
    names = [name for name in getattr(module, "__all__", own) if not name.startswith("_")]
    return [name for name in names if not hasattr(getattr(module, name), "__temporal_activity_definition")]


def list_bare_paths() -> set[str]:
    """Return the names that the guides use without their module, as in "import `Pace` from `rescind.reconciliation`".

    Only the modules that the guides name count, and no name that may be an ordinary word.
    """
    modules = [sys.modules[path] for path in list_shown_paths() if path in sys.modules]
    words = {word for word in list_code_words() if "_" in word or not word.islower()}
    return {
        f"{module.__name__}.{name}" for module in modules for name in _list_exports(module) if name in words
    }
