"""Names for the systems that tools act on. The ledger stores and compares them, so their format must not change."""

import hashlib
import os
import re
import socket
from contextlib import suppress
from pathlib import Path

_SCHEME_PATTERN = re.compile(r"^([a-z][a-z0-9+.-]*)://", re.IGNORECASE)
_ADDRESS_PATTERN = re.compile(r"(?:[^/?#]*@)?+((?:[\w.-]*|\[[^\]/]*\])(?::[0-9]+)?(?:[/?#].*)?)", re.DOTALL)
_DEFAULT_PORTS = {"git": 9418, "http": 80, "https": 443, "ssh": 22}


def format_address(url: str) -> str:
    """Return `host[:port][/path]`, without the scheme, credentials, a default port or the query.

    Use it to name a step's `system`. It accepts any text, because a parser's error would quote the URL. If the URL does
    not start with a valid host, an unescaped password contains a delimiter, and the credentials are taken to end at the
    last `@`.
    """
    scheme = _SCHEME_PATTERN.match(url)
    rest = _SCHEME_PATTERN.sub("", url)
    valid = _ADDRESS_PATTERN.fullmatch(rest)
    host, _, path = re.split(r"[?#]", valid[1] if valid else rest.rpartition("@")[2])[0].partition("/")
    if scheme and (port := _DEFAULT_PORTS.get(scheme[1].lower())):
        host = host.removesuffix(f":{port}")
    return f"{host.lower()}/{path}".rstrip("/")


def identify_directory(path: str) -> str:
    """Return a directory's inode and file system ID, or raise `OSError`.

    Unlike its path, they are equal on workers that mount a shared directory in different places, and differ on workers
    that each have their own directory at the same path.
    """
    status = os.stat(path)  # noqa: PTH116  (statvfs has no pathlib form)
    file_system = os.statvfs(path).f_fsid
    # XFS and macOS report the device number as the ID, and it changes when a disk is attached again.
    is_stable = file_system not in (0, status.st_dev)
    return f"inode {status.st_ino}" + (f" of the file system {file_system:x}" if is_stable else "")


def identify_host() -> str:
    """Return a digest of the host's name and, on Linux, its boot ID. Clones of one image can share every other ID."""
    boot_id = ""
    with suppress(OSError):
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text("ascii")
    return hashlib.sha256(os.fsencode(f"{socket.gethostname()} {boot_id}")).hexdigest()[:16]
