"""Entry point for `python -m rescind.ledger`, which is equivalent to `rescind ledger`."""

from rescind.cli._exit import run
from rescind.cli._ledger_admin import ledger_app

if __name__ == "__main__":
    run(ledger_app)
