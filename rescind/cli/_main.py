"""The `rescind` console script."""

import gc
import sys
from typing import NoReturn

from rescind.cli._overview import create_overview_app

_READING_COMMANDS = ("list", "show", "events", "unresolved", "approvals", "locks")
"""These run no workflow and none of the application's code, so they rely on no side effect of an import."""


def main() -> NoReturn:
    """Run the `rescind` command. The commands are imported only if the arguments may name one."""
    if sys.argv[1:] in ([], ["--help"], ["--version"]):
        sys.exit(create_overview_app()())
    if sys.argv[1] in _READING_COMMANDS:
        gc.disable()  # the process is brief, and nearly all that it allocates are modules
        _import_on_first_use()
    from rescind.cli._app import app  # noqa: PLC0415  (imports Temporal, Pydantic and psycopg)
    from rescind.cli._exit import run  # noqa: PLC0415  (likewise)

    run(app)


def _import_on_first_use() -> None:
    """Make each import in Rescind's modules lazy, because a command needs few of the engine's names.

    The modules themselves cannot say `lazy import`: in a worker, an import would then run inside a workflow task.
    """

    def is_own_import(importer: str | None, _module: str, _names: object) -> bool:
        return (importer or "").partition(".")[0] == "rescind"

    sys.set_lazy_imports_filter(is_own_import)
    sys.set_lazy_imports("all")
