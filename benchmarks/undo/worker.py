"""A contestant's worker process: `python -m benchmarks.undo.worker MODULE SERVERS`."""

import asyncio
import json
import os
import sys
from threading import Thread

from benchmarks.undo.contestant import Servers
from benchmarks.undo.runner import load_contestant


def exit_on_stdin_close() -> None:
    """Exit when the benchmark process does."""
    sys.stdin.read()
    os._exit(1)


if __name__ == "__main__":
    Thread(target=exit_on_stdin_close, daemon=True).start()
    module, servers = sys.argv[1:]
    asyncio.run(load_contestant(module)(Servers(**json.loads(servers))).work())
