"""Record the missing histories of `before/`: `python -m tests.compat.patches.record_before [NAME ...]`.

Each scenario runs in a process that imports an archived release, on a new Temporal server and that release's ledger.
"""

import gzip
import os
import shutil
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path
from types import ModuleType

from rescind.testing import own_temporal
from tests.compat.discovery import ROOT
from tests.compat.histories import strip_local_paths
from tests.compat.patches import before
from tests.compat.released.compare import FOLDER as ARCHIVES
from tests.compat.released.workers import create_environment
from tests.rescind.ledger.postgres import Server


def _build_python_path(minor: int, scratch: Path) -> str:
    """Return a path that has release 0.`minor`.0 first, or the checkout if that release has no archive yet."""
    archive = ARCHIVES / f"rescind-0.{minor}.0.zip"
    folder = scratch / archive.stem if archive.exists() else ROOT
    if not folder.exists():
        shutil.unpack_archive(archive, folder)
    return os.pathsep.join(map(str, (folder, ARCHIVES / "samples/anonymous", ROOT)))


def _record_history(server: Server, module: ModuleType, name: str, scratch: Path) -> bytes:
    minor, file = int(module.__name__.rpartition("_")[2]), scratch / f"{name}.json"
    assert (ARCHIVES / f"rescind-0.{minor}.0.zip").exists(), f"0.{minor}.0 has not been archived"
    paths = {
        "PYTHONPATH": _build_python_path(minor, scratch),
        "NEXT_PYTHONPATH": _build_python_path(minor + 1, scratch),
    }
    with own_temporal() as address:
        subprocess.run(
            [sys.executable, "-P", "-m", before.__name__, module.__name__, name, "record", file],
            env=os.environ | create_environment(server, uuid.uuid4().hex, address) | paths,
            check=True,
        )
    return strip_local_paths(file.read_text()).encode()


def record_missing_histories(names: list[str]) -> None:
    """Run each scenario that has no history."""
    modules = before.find_release_modules()
    with Server() as server, tempfile.TemporaryDirectory() as scratch:
        for name in names or modules:
            if not (path := before.FOLDER / f"{name}.json.gz").exists():
                history = _record_history(server, modules[name], name, Path(scratch))
                path.write_bytes(gzip.compress(history, mtime=0))


if __name__ == "__main__":
    record_missing_histories(sys.argv[1:])
