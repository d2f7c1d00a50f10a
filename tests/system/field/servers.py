"""Debian's Redis and OpenLDAP, on loopback. Both refuse the application's writes for a user whose ID ends in `r`."""

import os
import shutil
import signal
import tempfile
import threading
from collections.abc import Generator
from contextlib import AbstractContextManager, ExitStack, contextmanager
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

_SLAPD_CONFIG = """\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
database mdb
suffix dc=test
rootdn cn=admin,dc=test
rootpw {password}
directory {home}
dbnosync
access to dn.regex="^(uid|cn)=usr[0-9]+r," by * read
access to * by users write by * read
"""


@contextmanager
def _run_server(name: str, config: str, arguments: str) -> Generator[int]:
    path = shutil.which(name, path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin"]))
    if path is None:
        pytest.skip(f"{name} is not installed")
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        # Ubuntu ties the installed slapd to the system's data directory, so the test runs its own copy.
        copy = str(shutil.copy(path, home))
        with alone("start"):
            port = any_free()
            values = {"port": port, "home": home, "password": PASSWORD}
            (home / "config").write_text(config.format(**values))
            command = [copy, *(each.format(**values) for each in arguments.split())]
            process = launch(
                Program(name, command, port, lambda: answers(port), {}, signal.SIGKILL), home / "log"
            )
            stack.callback(process.wait_until_gone)
            stack.callback(process.let_go)
            process.wait_until_ready(threading.Event())
        yield port


def run_redis() -> AbstractContextManager[int]:
    """Yield the port of an empty server. Its user `admin` may write every key."""
    return _run_server("redis-server", _REDIS_CONFIG, "{home}/config")


def run_slapd() -> AbstractContextManager[int]:
    """Yield the port of an empty directory, whose administrator is `cn=admin,dc=test`."""
    return _run_server("slapd", _SLAPD_CONFIG, "-d0 -f {home}/config -h ldap://127.0.0.1:{port}")
