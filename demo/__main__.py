"""Entry point: `python -m demo` runs the demo, and `python -m demo up` keeps its services running."""

from demo.commands import app
from rescind.cli import run

if __name__ == "__main__":
    run(app)
