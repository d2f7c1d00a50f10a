"""The files through which the backend process and its users coordinate.

Only file locks show which processes are alive. The kernel releases a lock after a kill or a reboot, whereas a
recorded PID could belong to another program by then.
"""

import fcntl
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

from pydantic import BaseModel, Field

from rescind import RescindError
from rescind.encryption import EncryptionConfig, StrictKeyRing
from rescind_dev import StandInError
from rescind_dev.user_directory import BACKEND_FOLDER, INITIALIZED_FILE, get_user_directory, make_private


class BackendUnavailableError(RescindError):
    """The servers are misconfigured, did not start or cannot be reached. The message has the cause and the remedy."""


class Endpoints(BaseModel, frozen=True):
    """The addresses and secrets of the running backend."""

    temporal: str
    ledger_dsn: str = Field(repr=False)
    admin_dsn: str = Field(repr=False)
    keys: str = Field(repr=False)

    def build_ledger_options(self) -> dict[str, Any]:
        """Return options for `Ledger` that override the encryption settings in the environment."""
        return {"keys": EncryptionConfig.load(self.keys, encrypt=True), "codec": StrictKeyRing(self.keys)}


@dataclass(frozen=True)
class BackendFiles:
    """The backend's folder, `root`, and the files in it."""

    root: Path

    @classmethod
    def locate(cls) -> BackendFiles:
        """Return the current user's files, without creating anything."""
        return cls(get_user_directory() / BACKEND_FOLDER)

    @property
    def users(self) -> Path:
        """Each user holds a shared lock on it. The backend stops only while it holds the exclusive one."""
        return self.root / "users.lock"

    @property
    def process(self) -> Path:
        """Locked from before the backend process starts until it has exited."""
        return self.root / "process.lock"

    @property
    def endpoints(self) -> Path:
        """Holds the `Endpoints`, and is locked for as long as they work."""
        return self.root / "endpoints.json"

    @property
    def failure(self) -> Path:
        """Holds the reason why the last start failed."""
        return self.root / "failure"

    @property
    def initialized(self) -> Path:
        """Exists once the first start is complete."""
        return self.root / INITIALIZED_FILE

    @property
    def keys(self) -> Path:
        """Holds the encryption keys, in the format of `RESCIND_KEYS`."""
        return self.root / "keys"

    @property
    def retention(self) -> Path:
        """Holds the retention that the user last set."""
        return self.root / "retention"

    @property
    def log(self) -> Path:
        """The output of the backend process. The servers' logs are in the same folder."""
        return self.root / "log" / "backend.log"

    def read_endpoints(self) -> Endpoints | None:
        """Return the endpoints, or None unless the backend is ready."""
        try:
            with self.endpoints.open() as file:
                return None if try_lock(file, fcntl.LOCK_SH) else Endpoints.model_validate_json(file.read())
        except FileNotFoundError:
            return None


def try_lock(file: IO[str], kind: int) -> bool:
    """Take a shared or exclusive lock without waiting. Return False if another holder prevents it."""
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def ensure_private_directory() -> Path:
    """Return the folder that only the current user can open, creating it if necessary. No server is started.

    Raises:
        BackendUnavailableError: The folder cannot be created, or another user owns it or can write to it.
    """
    directory = get_user_directory()
    try:
        make_private(directory)
    except StandInError as error:
        raise BackendUnavailableError(str(error)) from None
    return directory


def describe_startup() -> str:
    """Return the reason to give while the per-user backend is not ready yet."""
    files = BackendFiles.locate()
    detail = "" if files.initialized.exists() else " for the first time, which may download about 90 MB"
    return f"Rescind's backend is still starting{detail}. Its log is {files.log}."
