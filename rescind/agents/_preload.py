"""Imports a framework's optional modules before any workflow does.

Inside the workflow sandbox, the first import breaks the client libraries. An import that fails is harmful too, because
pydantic-ai tries it again in each run. While it does, the half-imported module is in `sys.modules`, where a workflow on
another thread takes it for a complete one and raises `ImportError`. That error does not recur in a replay, so the
workflow can be stuck with a nondeterminism error.
"""

import sys
from copy import copy
from dataclasses import dataclass
from importlib import import_module


@dataclass(frozen=True, slots=True)
class _FailedImport:
    """A finder that repeats a module's `ImportError` before Python adds the module to `sys.modules`."""

    name: str
    error: ImportError

    def find_spec(self, fullname: str, path: object, target: object = None) -> None:
        if fullname == self.name:
            raise copy(self.error)  # the same object would collect every traceback


def preload_modules(*names: str) -> None:
    """Import these modules. If one lacks a dependency, its later imports fail without running it."""
    for name in names:
        try:
            import_module(name)
        except ImportError as error:
            sys.meta_path.insert(0, _FailedImport(name, error))
