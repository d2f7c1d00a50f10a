"""A contestant's worker process: `python -m benchmarks.undo.worker MODULE SERVERS`."""

import asyncio
import json
import os
import sys
from threading import Thread

from benchmarks.undo.contestant import Servers
from benchmarks.undo.runner import contestant


def end_with_input() -> None:
    """Exit when the benchmark process does."""
    sys.stdin.read()
    os._exit(1)


if __name__ == "__main__":
    Thread(target=end_with_input, daemon=True).start()
    module, servers = sys.argv[1:]
    asyncio.run(contestant(module)(Servers(**json.loads(servers))).work())
