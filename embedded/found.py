"""Connects a process to running fake services if no server is configured."""

from pathlib import Path

from embedded.environment import adopt, environment, require_stand_ins
from embedded.state import Description, running


def use_running(directory: Path, *, named: str | None) -> Description | None:
    """Point this process at the fake services in `directory`. Return None if `named` is set or none are running.

    Removes the addresses and credentials of real services from `os.environ`, and keeps other settings. Raises
    `NotLoopbackError` if an address is not local.
    """
    if named is not None:
        return None
    description = running(directory)
    if description is not None:
        use(description)
    return description


def use(found: Description) -> None:
    """Replace the addresses and credentials in the process environment with those of these fake services."""
    settings = environment(found)
    require_stand_ins(settings)
    adopt(settings)
