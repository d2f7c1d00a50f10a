"""File operations for a server that shares this machine's file system but has no tool for them."""

import errno
import hashlib
import os
import stat
import unicodedata
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from rescind.evidence import Conflict

_MAX_HASHED_BYTES = 32_000_000
_MAX_HASHED_ENTRIES = 2_000
_MAX_SEARCHED_BYTES = 32_000_000


class LocalOperation(NamedTuple):
    """An operation with the JSON Schemas of its arguments and its result, like a tool of the server."""

    function: Callable[..., Any]
    input_schema: dict[str, Any]
    output_schema: dict[str, Any]
    reads: bool
    is_quick: bool = False
    """Whether it takes less time than handing it to a thread."""


def digest_path(path: str) -> str | None:
    """Return the SHA-256 digest of a file or of a directory's contents, or None if neither is readable.

    To keep a write fast, files beyond the first 32 MB count by their size, and only the first 2,000 entries count.
    """
    try:
        if Path(path).is_file():
            return _digest_file(Path(path), _MAX_HASHED_BYTES)
        return _digest_directory(Path(path)) if Path(path).is_dir() else None
    except OSError, ValueError:
        return None


def _digest_file(path: Path, limit: int) -> str:
    if (size := path.stat().st_size) > limit:
        return f"{size} bytes"
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _digest_directory(root: Path) -> str:
    digest = hashlib.sha256(b"directory")
    budget = _MAX_HASHED_BYTES
    for path in islice(_walk(root), _MAX_HASHED_ENTRIES):
        status = path.lstat()
        content = str(path.readlink()) if stat.S_ISLNK(status.st_mode) else ""
        if stat.S_ISREG(status.st_mode) and os.access(path, os.R_OK):
            content = _digest_file(path, budget)
            budget -= status.st_size if status.st_size <= budget else 0
        digest.update(os.fsencode(f"{path.relative_to(root)}\0{stat.S_IFMT(status.st_mode)}\0{content}\0"))
    return digest.hexdigest()


def _walk(root: Path) -> Iterator[Path]:
    for directory, directories, files in os.walk(root):
        directories.sort()
        yield from (Path(directory, name) for name in sorted([*directories, *files]))


def resolve_path(path: str, roots: list[str]) -> str | None:
    """Return a path without links, spelled as on disk, or None if it is outside the roots or cannot be resolved.

    A name that does not exist stands for the only entry with the same Unicode normalization, if there is one.
    """
    resolved = Path("/")
    try:
        for name in Path(path).parts[1:]:
            resolved = _find_entry(resolved, name)
            if resolved.is_symlink():
                resolved = resolved.resolve(strict=True)
    except OSError, ValueError, RuntimeError:
        return None
    return str(resolved) if any(map(resolved.is_relative_to, roots)) else None


def _find_entry(directory: Path, name: str) -> Path:
    if name.isascii() or os.path.lexists(directory / name) or not directory.is_dir():
        return directory / name
    wanted = unicodedata.normalize("NFC", name)
    matches = [entry for entry in directory.iterdir() if unicodedata.normalize("NFC", entry.name) == wanted]
    return matches[0] if len(matches) == 1 else directory / name


def find_files(directory: str, patterns: list[str], lines: list[str] | None = None) -> list[str]:
    """Return the relative paths that match a glob pattern and, if `lines` is given, contain one of those lines."""
    return sorted(
        str(path.relative_to(directory))
        for pattern in patterns
        for path in Path(directory).glob(pattern)
        if lines is None or _has_line(path, lines)
    )


def _has_line(path: Path, lines: list[str]) -> bool:
    with path.open("rb") as file:
        data = file.read(_MAX_SEARCHED_BYTES + 1)
    if len(data) > _MAX_SEARCHED_BYTES:
        raise OSError(
            errno.EFBIG, f"cannot search a file of more than {_MAX_SEARCHED_BYTES} bytes", str(path)
        )
    return not set(lines).isdisjoint(data.decode(errors="replace").splitlines())


def delete_file(path: str, sha256: str) -> None:
    """Delete a regular file, or raise `Conflict` if it has other contents."""
    if Path(path).is_symlink() or not Path(path).is_file() or digest_path(path) != sha256:
        raise Conflict(f"{path} was changed after this call")
    Path(path).unlink()


def delete_directories(paths: list[str]) -> None:
    """Delete empty directories in the given order, or raise `Conflict` if one is not empty."""
    for path in paths:
        try:
            Path(path).rmdir()
        except OSError as error:
            if error.errno == errno.ENOTEMPTY:
                raise Conflict(f"{path} is no longer empty") from None
            raise


def _describe_arguments(**properties: dict[str, Any]) -> dict[str, Any]:
    return {"type": "object", "properties": properties, "required": list(properties)}


_PATH = {"type": "string", "pattern": "^/"}
_TEXT = {"type": "string"}
_TEXTS = {"type": "array", "items": _TEXT}
_NOTHING = {"type": "null"}

LOCAL_OPERATIONS = {
    "digest_path": LocalOperation(digest_path, _describe_arguments(path=_PATH), _TEXT, reads=True),
    "resolve_path": LocalOperation(
        resolve_path, _describe_arguments(path=_PATH, roots=_TEXTS), _TEXT, reads=True, is_quick=True
    ),
    "find_files": LocalOperation(
        find_files,
        _describe_arguments(directory=_PATH, patterns=_TEXTS, lines=_TEXTS)
        | {"required": ["directory", "patterns"]},
        _TEXTS,
        reads=True,
    ),
    "delete_file": LocalOperation(
        delete_file, _describe_arguments(path=_PATH, sha256=_TEXT), _NOTHING, reads=False
    ),
    "delete_directories": LocalOperation(
        delete_directories,
        _describe_arguments(paths={"type": "array", "items": _PATH}),
        _NOTHING,
        reads=False,
    ),
}
