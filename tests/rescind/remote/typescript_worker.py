"""Installs Temporal's npm packages into the user's cache, and runs the TypeScript worker."""

import fcntl
import hashlib
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from rescind_dev._conda import list_cache_directories

SOURCES = sorted(path for path in (Path(__file__).parent / "typescript").iterdir() if path.is_file())
INSTALL = "npm ci --ignore-scripts --no-audit --no-fund --no-update-notifier"
COMPILE = (
    "node node_modules/typescript/bin/tsc worker.ts --noCheck --noResolve --target es2022 --module commonjs"
)


def build_worker() -> Path:
    if not shutil.which("npm"):
        pytest.skip("needs Node.js 18 or newer with npm")
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in SOURCES)).hexdigest()[:12]
    folder = list_cache_directories()[0] / f"typescript-worker-{digest}"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "built").exists():
            for source in SOURCES:
                shutil.copy(source, folder)
            for command in (INSTALL, COMPILE):
                subprocess.run(command.split(), cwd=folder, check=True)
            (folder / "built").touch()
    return folder / "worker.js"


@contextmanager
def run_typescript_worker(address: str, namespace: str):
    command = ["node", build_worker(), address, namespace]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "ready\n" in process.stdout
            yield
        finally:
            process.kill()
