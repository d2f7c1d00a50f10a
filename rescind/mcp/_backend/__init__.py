"""The servers behind `rescind mcp`: configured ones, or else a per-user backend that starts on demand.

The docstring of `rescind.mcp` describes the per-user backend's behaviour.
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
