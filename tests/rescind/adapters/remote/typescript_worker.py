"""Installs Temporal's npm packages into the user's cache, and runs the TypeScript worker."""

import os
from contextlib import contextmanager
from pathlib import Path

from tests.install.environments import ROOT
from tests.support.forked import kill_on_exit, read_until, start
from tests.support.npm import install_cached

SOURCES = sorted(
    path for path in (ROOT / "docs/samples/other_services/typescript").iterdir() if path.is_file()
)


def build_worker() -> Path:
    return install_cached("typescript-worker", SOURCES) / "worker.ts"


@contextmanager
def run_typescript_worker(address: str, namespace: str):
    command = ["node", build_worker(), address, namespace]
    with start(command, os.environ, has_input=True) as process, kill_on_exit(process):
        read_until(process, "ready\n")
        yield
