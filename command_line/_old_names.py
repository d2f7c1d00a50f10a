"""Gives `starter.py` and `worker.py` the names of earlier releases. The `starter.py` of 0.5.0 imports this module."""

import sys
from collections.abc import Callable
from importlib import import_module

from command_line.connection import get_data_directory
from rescind_dev.postgres import LEDGER_LOGIN

_NAMES_BY_MODULE = {
    "connection": ("COMMAND", "connect_to_server", "find_local_services", "get_ledger_dsn"),
    "starter_app": ("CONFORMANCE_REPORTS",),
    "workflow_options": (
        "IRREVERSIBLE_TOOL",
        "InputFileOption",
        "Provider",
        "TaskQueueOption",
        "WorkflowIdOption",
    ),
}

_RENAMED_IN_0_3 = {
    "CERTIFICATES": "CONFORMANCE_REPORTS",
    "DIRECTORY": "DATA_DIRECTORY",
    "GATED": "IRREVERSIBLE_TOOL",
    "ledger": "get_ledger_dsn",
    "server": "connect_to_server",
    "stand_ins": "find_local_services",
}


def get_old_name(name: str) -> object:
    """Return the object that `starter.NAME` was, or raise `AttributeError`."""
    name = _RENAMED_IN_0_3.get(name, name)
    if name == "DATA_DIRECTORY":
        return get_data_directory()
    for module, names in _NAMES_BY_MODULE.items():
        if name in names:
            return getattr(import_module(f"command_line.{module}"), name)
    raise AttributeError(f"module 'starter' has no attribute {name!r}")


def add_starter_names(start: Callable[..., object]) -> None:
    """Add the old names to `starter.py`, if that is where `start` is defined."""
    _add_names("starter", start, __getattr__=get_old_name)


def add_worker_names(main: Callable[..., object], command: Callable[..., None]) -> None:
    """Add the old names to `worker.py`, if that is where `main` is defined."""
    _add_names("worker", main, work=command, LEDGER_LOGIN=LEDGER_LOGIN)


def _add_names(program: str, function: Callable[..., object], **names: object) -> None:
    if getattr(function, "__module__", None) == program:
        for name, value in names.items():
            vars(sys.modules[program]).setdefault(name, value)
