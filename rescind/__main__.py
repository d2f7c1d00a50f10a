"""Entry point for `python -m rescind`, which is equivalent to the `rescind` command."""

from rescind.cli._main import main

main()
