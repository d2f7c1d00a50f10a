"""The trial's own servers."""

from tests.system.applications.conftest import servers

__all__ = ["servers"]
