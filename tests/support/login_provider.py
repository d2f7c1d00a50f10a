"""An OpenID Connect provider that logs in anyone. It has its own process, because it emits and refilters warnings."""

import os
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager

from rescind_dev import ports
from tests.support.forked import kill_on_exit, start


@contextmanager
def run_login_provider(*options: str) -> Generator[str]:
    """Run oidc-provider-mock with its command line options, and yield the issuer."""
    port = ports.any_free()
    command = [sys.executable, "-m", "oidc_provider_mock", "--port", str(port), *options]
    with kill_on_exit(start(command, os.environ)) as process:
        while not ports.answers(port):
            assert process.poll() is None, f"the login provider exited: {command}"
            time.sleep(0.05)
        yield f"http://127.0.0.1:{port}"
