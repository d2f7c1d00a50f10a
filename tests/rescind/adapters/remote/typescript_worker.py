"""Installs Temporal's npm packages into the user's cache, and runs the TypeScript worker."""

import subprocess
from contextlib import contextmanager
from pathlib import Path

from tests.support.npm import install_cached

SOURCES = sorted(path for path in (Path(__file__).parent / "typescript").iterdir() if path.is_file())
COMPILE = (
    "node node_modules/typescript/bin/tsc worker.ts --noCheck --noResolve --target es2022 --module commonjs"
)


def build_worker() -> Path:
    return install_cached("typescript-worker", SOURCES, COMPILE.split()) / "worker.js"


@contextmanager
def run_typescript_worker(address: str, namespace: str):
    command = ["node", build_worker(), address, namespace]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "ready\n" in process.stdout
            yield
        finally:
            process.kill()
