"""What the proxies of one upstream share through the private folder: locks, IDs, checkpoints and the start command."""

import fcntl
import hashlib
import json
import os
import re
import shutil
import string
import sys
import tempfile
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import IO, Self

from pydantic import BaseModel

from rescind.mcp._backend import try_lock
from rescind.mcp._write_lock import WriteLock

CHANGE_ID_PATTERN = r"[0-9a-z]{9}-[0-9a-z]{6}"
"""The time in milliseconds, in base 36, and the session. Checkpoints have the same form."""


_DIGITS = string.digits + string.ascii_lowercase
_TIME_DIGITS = 9
_CALL_ID_RETENTION = timedelta(days=1)
_SECRET_NAME = re.compile(
    r"KEY|TOKEN|SECRET|PASS|CREDENTIAL|AUTH|COOKIE|WEBHOOK|(^|_)PAT(_|$)|_PWD(_|$)", re.IGNORECASE
)
_SECRET_VALUE = re.compile(
    r"://[^/@\s]+@|://[^/\s:]*:.*@|password\s*=|\bbearer\s|://\S*hook|[?&][\w-]*(key|token|secret)=",
    re.IGNORECASE,
)


class StartCommand(BaseModel, frozen=True):
    """How to start a proxy without its client.

    Attributes:
        command: The proxy's own command line.
        cwd: Its working directory.
        needs_cwd: Whether that directory can select the server's data.
        env: Its environment, without the credentials.
        omitted: The names of the variables that were left out as credentials.
        required: Those of them without which the server could reach other data.
        lock: The name of its write lock.
    """

    command: list[str]
    cwd: str
    needs_cwd: bool = True
    env: dict[str, str]
    omitted: list[str] = []
    required: list[str] = []
    lock: str

    @classmethod
    def describe_this_process(
        cls,
        env: Mapping[str, str],
        lock: str,
        *,
        needs_cwd: bool = True,
        required: Collection[str] = (),
        secret: Collection[str] = (),
    ) -> Self:
        """Return the command that starts this process again. The variables in `secret` are never recorded."""
        spec = sys.modules["__main__"].__spec__
        program = ["-m", spec.name] if spec else [str(Path(sys.argv[0]).absolute())]
        omitted = sorted(name for name, value in env.items() if name in secret or is_credential(name, value))
        return cls(
            command=[sys.executable, *program, *sys.argv[1:]],
            cwd=str(Path.cwd()),
            needs_cwd=needs_cwd,
            env={name: value for name, value in env.items() if name not in omitted},
            omitted=omitted,
            required=[name for name in omitted if name in required],
            lock=lock,
        )


class SessionRecord(BaseModel, frozen=True):
    """What a session knew about its client when it started.

    Attributes:
        name: What the client calls itself.
        project: The directory in which it starts its servers.
        process: Identifies the client's process.
        opened: When the session started, in seconds since the epoch.
        beside: The other running processes with this name and directory.
        twins: The open sessions of the same process and server.
    """

    name: str
    project: str
    process: str
    opened: float
    beside: list[str]
    twins: list[str]


class BackendRecord(BaseModel, frozen=True):
    """Where a session records its changes.

    Attributes:
        namespace_id: The ID of the Temporal namespace.
        ledger: The digest of the ledger's DSN. None for the per-user backend, which its namespace identifies.
    """

    namespace_id: str
    ledger: str | None

    def matches(self, namespace_id: str, ledger_dsn: str) -> bool:
        """Return whether this is known to be the given backend."""
        return self.namespace_id == namespace_id and self.ledger in (None, compute_digest(ledger_dsn))


def is_credential(name: str, value: str) -> bool:
    """Return whether an environment variable looks like a credential."""
    return bool(_SECRET_NAME.search(name) or _SECRET_VALUE.search(value))


def compute_digest(*values: object) -> str:
    """Return a hash of JSON values that can be used as a file name."""
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()[:32]


def make_upstream_id(name: str, *identity: object) -> str:
    """Return a readable ID that differs for each `identity`."""
    words = "-".join(re.findall(r"[a-z0-9]+", name.lower()))[:24].strip("-")
    return f"{words or 'server'}-{compute_digest(name, *identity)[:10]}"


def get_session(change: str) -> str:
    """Return the session of a change ID or checkpoint."""
    return change.partition("-")[2]


def format_time_marker(moment: datetime) -> str:
    """Return a text that sorts before the IDs from this time onwards, and after the earlier ones."""
    return _encode_time(max(0, int(moment.timestamp() * 1000)))


def _encode_time(milliseconds: int) -> str:
    return "".join(_DIGITS[milliseconds // 36**power % 36] for power in reversed(range(_TIME_DIGITS)))


def format_workflow_prefix(upstream_id: str) -> str:
    """Return the common start of the workflow IDs of an upstream's changes."""
    return f"mcp/{upstream_id}/"


def format_task_queue(upstream_id: str) -> str:
    """Return the task queue that all proxies of an upstream poll."""
    return f"mcp-{upstream_id}"


class UpstreamFolder:
    """The files of one upstream. Several processes can use them concurrently."""

    def __init__(self, private_directory: Path, upstream_id: str) -> None:
        self.directory = private_directory
        self.upstream_id = upstream_id
        self._path = private_directory / "upstreams" / upstream_id
        self._locks = private_directory / "locks"
        self._users = self._locks / f"{upstream_id}.users"
        self._registration: IO[str] | None = None

    def create(self, start: StartCommand, *, is_per_user: bool = True) -> None:
        """Create the folder, record the start command and delete old call IDs. It is in use until `close`."""
        self._locks.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._registration = self._users.open("a")
        fcntl.flock(self._registration, fcntl.LOCK_SH)
        for folder in (self._path / "calls", self._path / "checkpoints"):
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not is_per_user:
            (self._path / "configured").touch()
        _replace_file(self._path / "start.json", json.dumps(start.model_dump()))
        for call in (self._path / "calls").iterdir():
            if _is_older(call, _CALL_ID_RETENTION):
                call.unlink(missing_ok=True)

    def close(self) -> None:
        """End this process's use of the folder."""
        if self._registration:
            self._registration.close()

    def is_in_use(self) -> bool:
        """Return whether a proxy of this upstream is running."""
        with self._users.open("a") as users:
            return not try_lock(users, fcntl.LOCK_EX)

    def delete_expired(self, retention: timedelta, *, has_changes: bool) -> None:
        """Apply the per-user backend's retention, unless configured servers have changes of this upstream too.

        The start command, whose arguments can contain secrets, is deleted once no change or proxy needs it.
        """
        if (self._path / "configured").exists():
            return
        for checkpoint in (self._path / "checkpoints").glob("[!.]*"):
            if _is_older(checkpoint, retention):
                checkpoint.unlink(missing_ok=True)
        if has_changes:
            return
        with self._users.open("a") as users:
            if try_lock(users, fcntl.LOCK_EX) and _is_older(self._path / "start.json", retention):
                shutil.rmtree(self._path)

    def read_start_command(self) -> StartCommand | None:
        """Return the command of the latest proxy, or None if none has used this private folder."""
        text = _read_file(self._path / "start.json")
        return StartCommand.model_validate(json.loads(text)) if text else None

    def make_id(self, session: str, *, is_checkpoint: bool = False) -> str:
        """Return an ID that sorts after all earlier ones of any upstream, even if the clock was set back."""
        now = time.time_ns() // 1_000_000
        with (self._locks / "clock").open("a+") as clock:
            fcntl.flock(clock, fcntl.LOCK_EX)
            clock.seek(0)
            # An old folder may have recorded the time of its last ID only in a clock file of its own.
            last = max(int(clock.read() or 0), int(_read_file(self._path / "clock") or 0))
            now = max(now, last + 1)
            clock.truncate(0)
            clock.write(str(now))
        new_id = f"{_encode_time(now)}-{session}"
        with (self._path / "ids").open("a") as ids:
            ids.write(f"{new_id} checkpoint\n" if is_checkpoint else f"{new_id}\n")
        return new_id

    def list_ids(self) -> list[str]:
        """Return every ID that `make_id` has returned, including those of purged changes."""
        return re.findall(CHANGE_ID_PATTERN, _read_file(self._path / "ids") or "")

    def list_write_ids(self) -> list[str]:
        """Return those IDs that are not known to be checkpoints."""
        return re.findall(f"{CHANGE_ID_PATTERN}(?! checkpoint)", _read_file(self._path / "ids") or "")

    def save_session(self, session: str, record: SessionRecord) -> None:
        """Record which client a session serves."""
        _append_record(self._path / "sessions", session, record)

    def list_sessions(self) -> dict[str, SessionRecord]:
        """Return the record of each session. An old folder has none."""
        return _read_records(self._path / "sessions", SessionRecord)

    def save_backend(self, session: str, record: BackendRecord) -> None:
        """Record which backend a session has connected to."""
        _append_record(self._path / "backends", session, record)

    def list_backends(self) -> dict[str, BackendRecord]:
        """Return the backend of each session that has connected."""
        return _read_records(self._path / "backends", BackendRecord)

    def save_checkpoint(self, name: str, checkpoint: str) -> None:
        """Give a checkpoint a name. Of a client's checkpoints with that name, the newest counts."""
        path = self._path / "checkpoints" / compute_digest(name, get_session(checkpoint))
        _replace_file(path, json.dumps({name: checkpoint}))

    def list_checkpoints(self) -> dict[str, list[str]]:
        """Return the checkpoints that have each name, one for each session."""
        found = dict[str, list[str]]()
        for path in (self._path / "checkpoints").glob("[!.]*"):
            for name, checkpoint in json.loads(_read_file(path) or "{}").items():
                found.setdefault(name, []).append(checkpoint)
        return found

    def save_call(self, call_key: str, change: str) -> None:
        """Record which change a client's call became."""
        _replace_file(self._path / "calls" / call_key, change)

    def find_call(self, call_key: str) -> str | None:
        """Return the change that an earlier copy of a call became."""
        return _read_file(self._path / "calls" / call_key)

    def open_lock(self, name: str) -> WriteLock:
        """Return a write lock, which several upstreams share if they can change the same data."""
        return WriteLock(self._locks / name)


def list_upstream_ids(private_directory: Path) -> list[str]:
    """Return the IDs of the recorded upstreams."""
    return [start.parent.name for start in private_directory.glob("upstreams/*/start.json")]


def _append_record(path: Path, session: str, record: BaseModel) -> None:
    with path.open("a") as file:
        file.write(f"\n{json.dumps({session: record.model_dump()})}")


def _read_records[RecordT: BaseModel](path: Path, model: type[RecordT]) -> dict[str, RecordT]:
    found = dict[str, RecordT]()
    for line in (_read_file(path) or "").splitlines():
        with suppress(ValueError):  # a power failure cut the line short
            found |= {session: model.model_validate(record) for session, record in json.loads(line).items()}
    return found


def _is_older(path: Path, age: timedelta) -> bool:
    with suppress(FileNotFoundError):
        return time.time() - path.stat().st_mtime > age.total_seconds()
    return False


def _read_file(path: Path) -> str | None:
    with suppress(FileNotFoundError):
        return path.read_text()
    return None


def _replace_file(path: Path, text: str) -> None:
    descriptor, draft = tempfile.mkstemp(dir=path.parent, prefix=".")
    with os.fdopen(descriptor, "w") as file:
        file.write(text)
    Path(draft).replace(path)
