"""Lets the search run a release up to 0.11.0, which has other private modules and no request types."""

import sys
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any

_WORKER_MODULES = {
    "runtime": ("_attempt", "_origin", "_runtime"),
    "coordination": ("_step_notices",),
    "lookup": ("_settle",),
    "undo": ("_undo",),
    "forward": ("_forward",),
}


def add_current_names() -> None:
    """Make what the search imports available under today's names, unless the library has them."""
    if find_spec("rescind._core.worker.runtime"):
        return
    for package, names in _WORKER_MODULES.items():
        modules = {name: import_module(f"rescind._core.worker.{name}") for name in names}
        _add_module(f"rescind._core.worker.{package}", **modules)
        sys.modules.update({f"rescind._core.worker.{package}.{name}": each for name, each in modules.items()})
    sys.modules["rescind._core.ledger._restore_calls"] = import_module("rescind._core.failover._ledger_calls")
    sys.modules["rescind._core.protocol._step_facts"] = import_module("rescind._core.protocol._payloads")
    action = import_module("rescind._core.reconciliation._payloads").Action
    import_module("rescind._core.protocol._operator_input").Action = action
    _add_module("rescind._core.ledger._requests", BeginRequest=dict, FinishRequest=dict)


def send_request(method: Callable[..., Any], *arguments: Any, request: Any) -> Any:
    """Call a method of the ledger. A release takes the request's fields as keywords."""
    return method(*arguments, **request) if isinstance(request, dict) else method(*arguments, request)


def _add_module(name: str, **members: Any) -> None:
    sys.modules[name] = ModuleType(name)
    vars(sys.modules[name]).update(members)
