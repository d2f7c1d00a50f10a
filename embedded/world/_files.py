"""A snapshot of the directories that tools may write to."""

import hashlib
import json
from collections.abc import Mapping
from pathlib import Path


def read_files(environment: Mapping[str, str]) -> dict[str, str]:
    """Map each `root/path` to the file's permissions and content hash."""
    roots: dict[str, str] = json.loads(environment.get("RESCIND_FILE_ROOTS") or "{}")
    return {
        f"{alias}/{file.relative_to(root)}": fingerprint_file(file)
        for alias, root in roots.items()
        for file in sorted(Path(root).rglob("*"))
        if file.is_file()
    }


def fingerprint_file(file: Path) -> str:
    """Return a file's permissions and content hash."""
    return f"{file.stat().st_mode & 0o7777:o} {hashlib.sha256(file.read_bytes()).hexdigest()}"
