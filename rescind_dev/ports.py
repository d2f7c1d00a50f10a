"""Chooses loopback ports and saves them, so that a restart reuses every port that is still free."""

import contextlib
import errno
import itertools
import json
import random
import socket
from collections.abc import Collection, Iterable
from pathlib import Path

import psutil

LOOPBACK = "127.0.0.1"
OURS = range(10_000, 32_768)
"""Below the ephemeral range, so that no outgoing connection takes a port between choosing and binding it."""


def is_free(port: int) -> bool:
    """Return True if a server could listen on this loopback port now."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError:
            return False
    return not answers(port)


def answers(port: int) -> bool:
    """Return True if this loopback port accepts a connection within one second."""
    with contextlib.suppress(OSError), socket.create_connection((LOOPBACK, port), timeout=1):
        return True
    return False


def holder(port: int) -> str:
    """Describe the process that listens on `port`. Some systems reveal it only to root."""
    with contextlib.suppress(psutil.Error, OSError):
        for connection in psutil.net_connections("tcp"):
            listens = connection.status == psutil.CONN_LISTEN and tuple(connection.laddr)[1:] == (port,)
            if listens and connection.pid:
                return f"process {connection.pid} ({psutil.Process(connection.pid).name()})"
    return "another program"


def choose(
    names: Iterable[str],
    memory: Path,
    wanted: dict[str, int],
    reservations: contextlib.ExitStack | None = None,
) -> dict[str, int]:
    """Assign each name a free port: the `wanted` one, else its previous one, else a random one.

    The result is saved in the file `memory`. A wanted port of 0 means no preference. Until `reservations` is closed,
    no other caller on this machine is given these ports, even while nothing listens on them.
    """
    previous = remembered(memory)
    chosen: dict[str, int] = {}
    with contextlib.ExitStack() as temporary:
        for name in names:
            candidates = itertools.chain((wanted.get(name), previous.get(name)), iter(any_free, None))
            unused = (port for port in candidates if port and port not in chosen.values())
            chosen[name] = next(port for port in unused if _reserve(port, reservations or temporary))
    memory.write_text(json.dumps(chosen, indent=2) + "\n")
    return chosen


def _reserve(port: int, reservations: contextlib.ExitStack) -> bool:
    """Reserve a free TCP port by binding the UDP port of the same number, a lock that ends with this process."""
    with contextlib.ExitStack() as attempt:
        try:
            attempt.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)).bind((LOOPBACK, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:  # where UDP is forbidden, go on without a reservation
                return False
        if not is_free(port):
            return False
        reservations.push(attempt.pop_all())
    return True


def any_free(given: Collection[int] = ()) -> int:
    """Return a free port that is neither reserved nor in `given`. It is random, so that callers rarely collide."""
    with contextlib.ExitStack() as probe:
        while (port := random.choice(OURS)) in given or not _reserve(port, probe):  # noqa: S311 - no secret
            pass
    return port


def remembered(memory: Path) -> dict[str, int]:
    """Return the ports that `choose` last saved, or an empty dict if the file is unreadable."""
    try:
        saved = json.loads(memory.read_text())
        return {str(name): int(port) for name, port in saved.items()}
    except OSError, ValueError, TypeError, AttributeError:
        return {}
