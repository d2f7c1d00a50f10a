"""Runs servers in the foreground until they are interrupted."""

import signal
import time
from collections.abc import Callable
from types import FrameType

from rescind_dev.errors import StandInError
from rescind_dev.stack import Servers
from rescind_dev.state import Description


def keep_until_stopped[Found: Description](servers: Servers[Found], started: Callable[[Found], None]) -> None:
    """Start the servers, call `started`, and stop them on Ctrl-C or SIGTERM. Their data is kept.

    Raises:
        StandInError: A server did not start or exited unexpectedly. All servers are stopped.
    """

    def stop(_number: int, _frame: FrameType | None) -> None:
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_IGN)  # a second signal must not interrupt the shutdown
        raise KeyboardInterrupt

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    try:
        with servers:
            started(servers.description)
            _monitor_servers(servers)
    except KeyboardInterrupt:
        return


def _monitor_servers[Found: Description](servers: Servers[Found]) -> None:
    while True:
        time.sleep(1)
        description = servers.description
        if dead := description.dead():
            logs = ", ".join(dict.fromkeys(str(description.services[name].log) for name in dead))
            raise StandInError(
                f"Exited unexpectedly: {', '.join(dead)}. All servers are stopped. See {logs}."
            )
