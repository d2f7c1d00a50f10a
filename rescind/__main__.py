"""`python -m rescind` is the command `rescind`."""

from rescind.cli._main import main

main()
