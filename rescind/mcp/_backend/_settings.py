"""The retention and the idle timeout of the per-user backend."""

import os
from datetime import timedelta

from rescind._durations import parse_duration
from rescind.mcp._backend._files import BackendFiles, BackendUnavailableError
from rescind_dev.durable import write_durably

RETENTION_VARIABLE = "RESCIND_MCP_RETENTION"
IDLE_TIMEOUT_VARIABLE = "RESCIND_MCP_IDLE_TIMEOUT"

_DEFAULT_RETENTION = "30d"
_DEFAULT_IDLE_TIMEOUT = "10m"


def read_idle_timeout() -> timedelta:
    """Return how long the backend keeps running without a user."""
    text = os.environ.get(IDLE_TIMEOUT_VARIABLE) or _DEFAULT_IDLE_TIMEOUT
    return _parse_duration(text, IDLE_TIMEOUT_VARIABLE)


def read_retention(files: BackendFiles) -> timedelta:
    """Return how long finished changes are kept."""
    text = files.retention.read_text(errors="replace") if files.retention.exists() else _DEFAULT_RETENTION
    return _parse_duration(text, str(files.retention))


def save_retention(files: BackendFiles) -> None:
    """Save the retention if it is set. A backend that is started without the variable must not purge sooner."""
    if text := os.environ.get(RETENTION_VARIABLE):
        _parse_duration(text, RETENTION_VARIABLE)
        write_durably(files.retention, text)


def _parse_duration(text: str, source: str) -> timedelta:
    if text.strip() == "forever":
        return timedelta.max
    duration = parse_duration(text)
    if not duration:
        raise BackendUnavailableError(
            f"{source} has the invalid value {text!r}. Set it to a duration such as 30d, 12h, 10m (minutes) or 90s, "
            "or to `forever`."
        )
    return duration
