"""Building blocks for an application's command line: run workers, and start, watch and manage sagas."""

from typing import TYPE_CHECKING

from rescind._lazy_exports import defer_exports

if TYPE_CHECKING:
    from rescind.cli._exports import *  # noqa: F403  (its `__all__` lists the names)
else:
    __getattr__, __dir__ = defer_exports(globals())
