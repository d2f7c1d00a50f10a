"""Local development servers: Temporal with its Web UI, and PostgreSQL for the ledger.

Running the servers requires the `dev` extra but does not import the SDK. Importing this package requires only the
standard library, because pytest imports it on every run to load the plugin.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from rescind_dev._extras import require_server_dependencies
from rescind_dev.errors import AlreadyRunningError, StandInError, StandInFailedError
from rescind_dev.settings import settings  # not lazy: the submodule of the same name would shadow it

__all__ = [
    "AlreadyRunningError",
    "Description",
    "DevServers",
    "Service",
    "StandInError",
    "StandInFailedError",
    "settings",
]

_LAZY_EXPORTS = {"Description": "state", "DevServers": "stack", "Service": "state"}

if TYPE_CHECKING:
    from rescind_dev.stack import DevServers
    from rescind_dev.state import Description, Service
else:

    def __getattr__(name: str) -> object:
        if name not in _LAZY_EXPORTS:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        require_server_dependencies("dev")
        return getattr(import_module(f"{__name__}.{_LAZY_EXPORTS[name]}"), name)
