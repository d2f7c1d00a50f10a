"""Entry point of `python -m embedded`, which manages the fake services."""

from embedded.commands import app

if __name__ == "__main__":
    app()
