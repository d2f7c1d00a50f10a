"""Scripts that only report a server version, and a local conda channel that serves them."""

import hashlib
import json
import tarfile
from pathlib import Path


def write_script(path: Path, output: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\necho '{output}'\n")
    path.chmod(0o755)
    return path


def write_temporal(directory: Path, server: str = "1.31.0") -> Path:
    return write_script(directory / "temporal", f"temporal version 1.7.0 (Server {server}, UI 2.49.1)")


def write_postgres(directory: Path, major: int) -> Path:
    for name in ("postgres", "initdb", "psql"):
        write_script(directory / name, f"{name} (PostgreSQL) {major}.1")
    return directory


def write_channel(directory: Path) -> Path:
    """Create a channel with PostgreSQL 16 and 18 and the Temporal CLI."""
    (directory / "noarch").mkdir(parents=True)
    records = {}
    for name, major in (("postgresql", 16), ("postgresql", 18), ("temporalio-cli", 1)):
        source = directory / f"{name}-{major}.7-0"
        if name == "postgresql":
            write_postgres(source / "bin", major)
        else:
            write_temporal(source / "bin")
        index = {"name": name, "version": f"{major}.7", "build": "0", "build_number": 0, "subdir": "noarch"}
        (source / "info").mkdir()
        (source / "info/index.json").write_text(json.dumps(index))
        (source / "info/files").write_text("".join(f"bin/{file.name}\n" for file in source.glob("bin/*")))
        archive = directory / "noarch" / f"{source.name}.tar.bz2"
        with tarfile.open(archive, "w:bz2") as tar:
            for child in source.iterdir():
                tar.add(child, child.name)
        records[archive.name] = index | {"sha256": hashlib.sha256(archive.read_bytes()).hexdigest()}
    (directory / "noarch/repodata.json").write_text(json.dumps({"packages": records}))
    return directory
