"""The servers behind `rescind mcp`: configured ones, or else a per-user backend that starts on demand.

The per-user backend syncs every commit to disk and has no Web UI. If it is killed, an open client or the next command
starts it again. `rescind doctor` and `rescind ledger` do not use it, and it ignores `RESCIND_KEYS`.

It purges expired changes when it starts and then every hour, but never an unresolved or unfinished one. Temporal keeps
its histories for the same period, but for at least an hour and at most 30 days. A server's folder in `upstreams/` is
deleted once its changes are purged and no proxy has used it within the retention. With configured servers, delete that
folder yourself.
"""

from rescind.mcp._backend._backend import Backend, hold_user_backend, open_backend
from rescind.mcp._backend._files import (
    BackendUnavailableError,
    describe_startup,
    ensure_private_directory,
    try_lock,
)

__all__ = [
    "Backend",
    "BackendUnavailableError",
    "describe_startup",
    "ensure_private_directory",
    "hold_user_backend",
    "open_backend",
    "try_lock",
]
