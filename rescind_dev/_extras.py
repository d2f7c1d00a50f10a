"""Checks that this installation can run local servers."""

import os
from importlib.util import find_spec


def require_server_dependencies(extra: str) -> None:
    """Raise `ImportError` with instructions if the modules that run servers cannot be imported."""
    if os.name != "posix":
        raise ImportError("Local servers need Linux or macOS. Nothing was started. On Windows, use WSL.")
    if find_spec("psutil") is None:
        raise ModuleNotFoundError(
            "Cannot start local servers: psutil is not installed. Nothing was started. "
            f"Reinstall Rescind from the same source with an extra: `pip install '.[{extra}]'` in its clone.",
            name="psutil",
        )
