"""The user's cache of server packages from conda-forge."""

import contextlib
import fcntl
import os
import pwd
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

from rescind_dev.errors import StandInError

CHANNEL = "conda-forge"
MIRROR_VARIABLE = "RESCIND_CONDA_MIRROR"
INSTALLER_SCRIPT = Path(__file__).with_name("_conda_installer.py")
# A conda prefix has its own path compiled in, so it cannot be built elsewhere and renamed into place. This file is
# written last and holds the path, which exposes both an interrupted installation and a moved cache.
COMPLETION_MARKER = "complete"


class DownloadError(StandInError):
    """A package is not in the cache and could not be installed."""


def list_cache_directories() -> list[Path]:
    """Return the cache directories to search. New packages go into the first."""
    configured = Path(os.environ.get("XDG_CACHE_HOME", ""))
    if configured.is_absolute():  # the XDG specification ignores relative paths
        return [(configured / "rescind").resolve()]
    homes = [os.environ.get("HOME")]
    with contextlib.suppress(KeyError):  # a container's user may have no account
        homes.append(pwd.getpwuid(os.geteuid()).pw_dir)  # for child processes that are given another HOME
    return [Path(home, ".cache", "rescind").resolve() for home in homes if home]


def ensure_package(name: str, major: int, minor: int = 0) -> Path:
    """Return the prefix of a package, first installing a version from `major.minor` on if `major` is not cached.

    Safe to call from several processes. A cached package needs no network, write access or py-rattler.
    """
    return _ensure_prefix(f"{name}-{major}", f"{name} >={major}.{minor},<{major + 1}")


def ensure_pinned_package(name: str, version: str) -> Path:
    """Like `ensure_package`, for one version."""
    return _ensure_prefix(f"{name}-{version.replace('.', '_')}", f"{name} {version}.*")


def _ensure_prefix(directory_name: str, spec: str) -> Path:
    prefixes = [cache / directory_name for cache in list_cache_directories()]
    if cached := next(filter(_is_installed, prefixes), None):
        return cached
    if find_spec("rattler") is None:
        raise DownloadError("py-rattler is missing (it comes with Rescind's extras `dev` and `testing`)")
    if not prefixes:
        raise DownloadError("neither HOME nor XDG_CACHE_HOME is set")
    try:
        _install_package(spec, prefixes[0])
    except OSError as error:
        raise DownloadError(f"the cache is not writable ({error}); XDG_CACHE_HOME selects another") from error
    return prefixes[0]


def _is_installed(prefix: Path) -> bool:
    try:
        return (prefix / COMPLETION_MARKER).read_bytes() == bytes(prefix)
    except OSError:
        return False


def _install_package(spec: str, prefix: Path) -> None:
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with prefix.with_suffix(".lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.stderr.write(f"Waiting for another process to install {prefix}\n")
            fcntl.flock(lock, fcntl.LOCK_EX)
        if _is_installed(prefix):
            return
        sys.stderr.write(f"Installing {spec} from {CHANNEL} into {prefix} (first use only)\n")
        downloads = prefix.with_suffix(".downloads")
        for leftover in (prefix, downloads):
            shutil.rmtree(leftover, ignore_errors=True)
        channel = os.environ.get(MIRROR_VARIABLE) or CHANNEL
        result = subprocess.run(  # noqa: S603 - runs this package's own script
            [sys.executable, "-P", INSTALLER_SCRIPT, channel, spec, prefix, downloads],
            stdout=subprocess.PIPE,
            text=True,
            check=False,
            pass_fds=[lock.fileno()],  # an installer that outlives this process still holds the lock
        )
        shutil.rmtree(downloads, ignore_errors=True)
        if result.returncode:
            raise DownloadError(result.stdout or f"the installer exited with code {result.returncode}")
        (prefix / COMPLETION_MARKER).write_bytes(bytes(prefix))
