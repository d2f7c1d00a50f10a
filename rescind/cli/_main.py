"""The `rescind` console script."""

import sys
from typing import NoReturn

from rescind.cli._overview import create_overview_app


def main() -> NoReturn:
    """Run the `rescind` command. The commands are imported only if the arguments may name one."""
    if sys.argv[1:] in ([], ["--help"], ["--version"]):
        sys.exit(create_overview_app()())
    from rescind.cli._app import app  # noqa: PLC0415  (imports Temporal, Pydantic and psycopg)
    from rescind.cli._exit import run  # noqa: PLC0415  (likewise)

    run(app)
