"""Building blocks for an application's command line: run workers, and start, watch and manage sagas.

To offer commands such as `show` and `undo` in your own CLI, call `create_operator_app`, which returns a Typer
application. `tools_command` adds a `tools` command that lists your declared steps. The example application's
`command_line/starter_app.py` uses both.
"""

from typing import TYPE_CHECKING

from rescind._lazy_exports import defer_exports

if TYPE_CHECKING:
    from rescind.cli._exports import *  # noqa: F403  (its `__all__` lists the names)
else:
    __getattr__, __dir__ = defer_exports(globals())
