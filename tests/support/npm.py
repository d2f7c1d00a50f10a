"""Installs pinned npm packages into the user's cache, once for all test processes."""

import fcntl
import hashlib
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from rescind_dev._conda import list_cache_directories

NPM_INSTALL = ("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier")


def install_cached(name: str, sources: Sequence[Path], *commands: Sequence[str], extra_key: str = "") -> Path:
    """Return a folder with copies of the sources, in which `npm ci` and then the commands have run."""
    if not shutil.which("npm"):
        pytest.skip("needs Node.js 26 or newer with npm")
    key = b"".join(path.read_bytes() for path in sources) + extra_key.encode()
    folder = list_cache_directories()[0] / f"{name}-{hashlib.sha256(key).hexdigest()[:12]}"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "installed").exists():
            for source in sources:
                shutil.copy(source, folder)
            for command in (NPM_INSTALL, *commands):
                subprocess.run(command, cwd=folder, check=True)
            (folder / "installed").touch()
    return folder
