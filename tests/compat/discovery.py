"""Find the product's modules and definitions without depending on their private names."""

import ast
import importlib
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

from temporalio import workflow

import rescind

ROOT = Path(rescind.__file__).parents[1]
PACKAGES = ("rescind", "rescind_dev", "activities", "workflows", "embedded")
PROGRAMS = ("starter", "worker", "command_line", "demo")
"""The other packages and modules in the root. `benchmarks` is only run, never imported."""


@cache
def parse_modules(*packages: str, containing: bytes = b"") -> dict[str, ast.Module]:
    """Return the syntax tree of every module in the given packages or scripts that has this text, by module name."""
    trees = {}
    for package in packages:
        for path in sorted([*(ROOT / package).rglob("*.py"), *ROOT.glob(f"{package}.py")]):
            name = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
            if containing in (source := path.read_bytes()):
                trees[name] = ast.parse(source)
    return trees


def iter_globals(*packages: str) -> Iterator[Any]:
    """Import every module in the packages and yield the values of its globals."""
    for name in parse_modules(*packages):
        if not name.endswith("__main__"):
            yield from list(vars(importlib.import_module(name)).values())


def is_product_class(value: object) -> bool:
    """Return True for a class that this repository defines."""
    return isinstance(value, type) and value.__module__.partition(".")[0] in PACKAGES + PROGRAMS


@cache
def find_product_workflows() -> dict[str, type]:
    """Return the workflow classes of the SDK and the examples, by workflow type."""
    trees = parse_modules("rescind", "workflows", "command_line", containing=b"workflow.defn")
    modules = [name for name, tree in trees.items() if any(map(_is_workflow_class, tree.body))]
    classes = [value for name in modules for value in vars(importlib.import_module(name)).values()]
    definitions = {cls: workflow._Definition.from_class(cls) for cls in filter(is_product_class, classes)}
    return {definition.name: cls for cls, definition in definitions.items() if definition}


def _is_workflow_class(node: ast.stmt) -> bool:
    return isinstance(node, ast.ClassDef) and any("defn" in ast.unparse(each) for each in node.decorator_list)


def find_strings(*nodes: ast.AST) -> set[str]:
    """Return the string literals under the nodes, including the fixed parts of f-strings."""
    return {
        child.value
        for node in nodes
        for child in ast.walk(node)
        if isinstance(child, ast.Constant) and isinstance(child.value, str)
    }


def find_patch_calls(tree: ast.Module, function: str = "patched") -> list[ast.Call]:
    """Return a module's calls to `workflow.patched`, or to the function with the given name."""
    return [
        call
        for call in ast.walk(tree)
        if isinstance(call, ast.Call) and getattr(call.func, "attr", getattr(call.func, "id", "")) == function
    ]


def find_product_patch_ids() -> set[str]:
    """Return every patch ID in the SDK and the example workflows. The prefixes of computed IDs have their own tests."""
    from rescind._core.saga._patches import Marker, Patch  # noqa: PLC0415  (this module also runs on old releases)

    trees = parse_modules("workflows", "command_line").values()
    functions = ("patched", "deprecate_patch")
    calls = (call for tree in trees for name in functions for call in find_patch_calls(tree, name))
    return find_strings(*calls) | {
        patch.value for patch in (*Patch, *Marker) if not patch.value.endswith("-")
    }
