"""Debian's Redis, on loopback. It refuses the application's writes for a user whose ID ends in `r`."""

import shutil
import signal
import tempfile
import threading
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from rescind_dev.ports import answers, any_free
from rescind_dev.processes import Program, launch
from tests.support.machine_lock import alone

PASSWORD = "local-test-only"

_REDIS_CONFIG = """\
bind 127.0.0.1
port {port}
save ""
dir {home}
user admin on >{password} ~* +@all
user default on nopass +@all %R~* ~*[^r] ~step:*
"""


@contextmanager
def run_redis() -> Generator[int]:
    """Yield the port of an empty server. Its user `admin` may write every key."""
    path = shutil.which("redis-server")
    if path is None:
        pytest.skip("redis-server is not installed")
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        with alone("start"):
            port = any_free()
            (home / "config").write_text(_REDIS_CONFIG.format(port=port, home=home, password=PASSWORD))
            command = [path, str(home / "config")]
            process = launch(
                Program("redis-server", command, port, lambda: answers(port), {}, signal.SIGKILL),
                home / "log",
            )
            stack.callback(process.wait_until_gone)
            stack.callback(process.let_go)
            process.wait_until_ready(threading.Event())
        yield port
