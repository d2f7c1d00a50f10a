"""Keeps old import paths working. Each top-level package passes its table to `install_aliases`.

An alias applies only where no real module has its name, so a user's own `activities/mail.py` is imported as usual.
This module is in `rescind_dev` because `embedded` needs it and may not import the SDK.
"""

import os
import sys
from collections.abc import Mapping
from functools import partial
from importlib.abc import Loader
from importlib.machinery import ModuleSpec, PathFinder
from operator import attrgetter
from types import ModuleType
from typing import Any

_TARGETS: dict[str, str] = {}


def install_aliases(aliases: Mapping[str, str]) -> None:
    """Make each old path resolve to the object at its new path, which is imported on first use.

    Args:
        aliases: New paths by old path: `package.module` for a module, `package.module:name` for a name in one.
            Attribute access, which names depend on, works only if the old path's parent is already imported and
            defines no `__getattr__`.
    """
    if not _TARGETS:
        # First, or a directory left behind with only __pycache__ would be imported as an empty package.
        sys.meta_path.insert(0, _AliasImporter())
    _TARGETS.update(aliases)
    for old_path in aliases:
        parent = old_path.replace(":", ".").rpartition(".")[0]
        if parent in sys.modules:
            vars(sys.modules[parent]).setdefault("__getattr__", partial(get_aliased_attribute, parent))


def _import_target(path: str) -> Any:
    module, _, name = path.partition(":")
    __import__(module)  # Unlike importlib, this respects the passthrough list of Temporal's sandbox.
    return attrgetter(name)(sys.modules[module]) if name else sys.modules[module]


def get_aliased_attribute(module: str, name: str) -> Any:
    """Return the object that replaced `module.name`, or raise `AttributeError`."""
    submodule = f"{module}.{name}"
    if submodule in _TARGETS:
        return _import_target(submodule if _is_real_module(submodule) else _TARGETS[submodule])
    if target := _TARGETS.get(f"{module}:{name}"):
        return _import_target(target)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _is_real_module(name: str) -> bool:
    """Return True if the parent package has a module, a package or a folder of Python files with this name."""
    parent_name = name.rpartition(".")[0]
    parent = sys.modules.get(parent_name)
    if parent is None or parent.__name__ != parent_name:
        return False  # The parent is an alias too, so the files in it are its target's.
    spec = PathFinder.find_spec(name, getattr(parent, "__path__", []))
    if spec is None:
        return False
    return spec.has_location or any(map(_has_python_files, spec.submodule_search_locations or ()))


def _has_python_files(folder: str) -> bool:
    """Return False for a folder of data, or for the `__pycache__` that git leaves of a deleted package."""
    return any(file.endswith(".py") for _, _, files in os.walk(folder) for file in files)


class _AliasImporter(Loader):
    def find_spec(self, name: str, _path: object, _target: object = None, /) -> ModuleSpec | None:
        is_alias = name in _TARGETS and not _is_real_module(name)
        return ModuleSpec(name, self) if is_alias else None

    def exec_module(self, module: ModuleType) -> None:
        # Python returns this entry instead of the placeholder, so the target keeps its own name and spec.
        sys.modules[module.__name__] = _import_target(_TARGETS[module.__name__])
