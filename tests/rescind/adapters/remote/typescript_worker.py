"""Installs Temporal's npm packages into the user's cache, and runs the TypeScript worker."""

import os
from contextlib import contextmanager
from pathlib import Path

from tests.install.environments import ROOT
from tests.support.forked import kill_on_exit, read_until, start
from tests.support.npm import install_cached

SAMPLE = ROOT / "docs/samples/other_services/typescript"
SOURCES = [*sorted(filter(Path.is_file, SAMPLE.iterdir())), Path(__file__).with_name("faulty_worker.ts")]


def install_workers() -> Path:
    """Return a folder with the manual's `worker.ts`, the tests' `faulty_worker.ts` and their packages."""
    return install_cached("typescript-worker", SOURCES)


@contextmanager
def run_typescript_worker(address: str, namespace: str):
    command = ["node", install_workers() / "faulty_worker.ts", address, namespace]
    with start(command, os.environ, has_input=True) as process, kill_on_exit(process):
        read_until(process, "ready\n")
        yield
