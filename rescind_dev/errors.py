"""Errors from the local servers."""

from pathlib import Path


class StandInError(Exception):
    """An operation on the local servers failed."""


class AlreadyRunningError(StandInError):
    """Another process is running the servers of this directory. They were left running."""

    def __init__(self, directory: Path, pid: int | None, web_ui: str | None) -> None:
        self.directory = directory
        self.pid = pid
        self.web_ui = web_ui
        status = f"Web UI at {web_ui}" if web_ui else "still starting"
        super().__init__(
            f"The servers in {directory} are already running (process {pid or 'unknown'}, {status}). "
            "Use them, or stop that process and retry."
        )


class StandInFailedError(StandInError):
    """A server did not start, and the others were stopped. `ended` is True if it exited, False if it timed out."""

    def __init__(self, name: str, why: str, log: Path, *, ended: bool = True) -> None:
        self.name = name
        self.log = log
        self.ended = ended
        lines = log.read_text(errors="replace").splitlines() if log.exists() else []
        excerpt = "".join(f"\n    {line}" for line in _select_log_excerpt(lines))
        super().__init__(
            f"The server {name!r} did not start: {why}. All servers are stopped. "
            f"Last lines of {log}:{excerpt or ' (empty)'}"
        )


def _select_log_excerpt(lines: list[str]) -> list[str]:
    """Return the last twelve lines, or the first twelve of a Go panic, which ends in a long stack trace."""
    panics = [index for index, line in enumerate(lines) if line.startswith(("panic:", "fatal error:"))]
    return lines[panics[-1] :][:12] if panics else lines[-12:]
