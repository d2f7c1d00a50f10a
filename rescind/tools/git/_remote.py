"""Git remote operations: read refs, fetch a commit and push atomically."""

import hashlib
import re
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from rescind import time_left
from rescind.evidence import NothingHappened, Refused, Unproven
from rescind.tools.git._config import resolve_remote
from rescind.tools.git._process import GitFailed, GitRunner

_PERMANENT_ERROR_PATTERN = re.compile(
    r"does not appear to be a git repository|not a git repository|[Rr]epository .*not found|not exported"
    r"|Authentication failed|[Pp]ermission denied|[Aa]ccess denied|could not read (Username|Password)"
    r"|returned error: 40[0134]|unsupported protocol|transport '.*' not allowed|Host key verification failed"
)

_CONNECT_ERROR_PATTERN = re.compile(
    r"^(fatal: unable to (connect to|look up) |ssh: (connect to host|Could not resolve hostname) "
    r"|fatal: unable to access .*: (Failed to connect|Couldn't connect|Could not resolve))",
    re.MULTILINE,
)
"""Messages that git and ssh, never the remote, print before anything has been sent."""

_RETRYABLE_REJECTION_PATTERN = re.compile(
    r"stale info|atomic|lock|failed to update ref|unpacker|already exists"
)
_PUSH_STATUS_PATTERN = re.compile(r"^([ +*=!-])\t[^\t]*:([^\t]+)\t(.*)$", re.MULTILINE)
_CLEANUP_RESERVE_SECONDS = 0.5
"""Time reserved for the rest of the attempt after git exits."""

_MIN_PUSH_SECONDS = 2.0
"""A push starts only with this much time left, because an interrupted push has an unknown outcome."""


@dataclass(frozen=True, slots=True)
class RefUpdate:
    """A compare-and-swap of one ref. None means that the ref does not exist."""

    ref: str
    old: str | None
    new: str | None


class GitRemote:
    """A remote and an empty temporary repository to work from. Created by `open_git_remote`."""

    def __init__(self, process: GitRunner) -> None:
        self._git = process

    def read_refs(self, *names: str) -> dict[str, str]:
        """Return the object IDs of the refs that exist. `name^{}` peels an annotated tag.

        Raises:
            GitFailed: The remote could not be read.
        """
        lines = self._run("ls-remote", "--quiet", "origin", *names).splitlines()
        oids = {name: oid for oid, _, name in (line.partition("\t") for line in lines)}
        return {name: oids[name] for name in names if name in oids}

    def fetch(self, ref: str, oid_length: int) -> str:
        """Fetch the ref's commit, without history if the remote supports that, and return its ID.

        `ref` is a full ref name. `oid_length`, the length of the remote's object IDs, selects the hash algorithm.
        """
        self._init_repository(oid_length)
        options = ("--quiet", "--depth=1", "--filter=tree:0", "--no-tags", "--no-write-fetch-head")
        self._run("fetch", *options, "origin", f"+{ref}:refs/rescind/base")
        return self._run("rev-parse", "--verify", "refs/rescind/base^{commit}").strip()

    def write_tag(self, content: bytes) -> str:
        """Write a tag object to the temporary repository and return its ID."""
        tag_file = self._git.directory / "tag"
        tag_file.write_bytes(content)
        return self._run("hash-object", "-t", "tag", "-w", str(tag_file)).strip()

    def push(self, *updates: RefUpdate) -> frozenset[str]:
        """Update the refs atomically, provided that each still has its expected value.

        Returns:
            The refs that were already up to date. Git omits them from the push, so the remote did not check them.

        Raises:
            NothingHappened: No ref was updated, and a retry may succeed.
            Refused: No ref was updated, and the failure is permanent.
            GitFailed: The outcome is unknown.
        """
        if time_left() < _MIN_PUSH_SECONDS:
            raise NothingHappened(
                "too little of the attempt's time remained after reading the remote. Nothing was pushed"
            )
        leases = [f"--force-with-lease={update.ref}:{update.old or ''}" for update in updates]
        specs = [f"{update.new or ''}:{update.ref}" for update in updates]
        self._init_repository(len(updates[0].new or updates[0].old or ""))
        try:
            output = self._run("push", "--porcelain", "--no-verify", "--atomic", *leases, "origin", *specs)
        except GitFailed as error:
            _raise_if_push_not_applied(error, {update.ref for update in updates})
            raise
        return frozenset(ref for flag, ref, _ in _PUSH_STATUS_PATTERN.findall(output) if flag == "=")

    def revert_push(self, *updates: RefUpdate) -> None:
        """Revert an earlier push. Any failure raises `Unproven`, because that push may still be in effect."""
        try:
            self.push(*updates)
        except (NothingHappened, Refused, GitFailed) as error:
            refs = ", ".join(update.ref for update in updates)
            raise Unproven(
                f"{refs} was pushed and could not be reverted: {error}. Delete it manually"
            ) from error

    def _init_repository(self, oid_length: int) -> None:
        """Create the temporary repository, if needed, with the matching object format."""
        if not self._git.directory.exists():
            object_format = "sha256" if oid_length == hashlib.sha256().digest_size * 2 else "sha1"
            self._run("init", "--quiet", "--bare", "--template=", f"--object-format={object_format}")

    def _run(self, *args: str) -> str:
        return self._git.run(*args, seconds=max(0.1, time_left() - _CLEANUP_RESERVE_SECONDS))


@contextmanager
def open_git_remote(alias: str) -> Generator[GitRemote]:
    """Open the remote configured as `alias`. Raise `Refused` if it is unknown or git is unusable."""
    url, transport_config = resolve_remote(alias)
    with tempfile.TemporaryDirectory(prefix="rescind-git-") as directory:
        yield GitRemote(GitRunner(Path(directory) / "bare", url, f"the remote {alias!r}", transport_config))


@contextmanager
def treat_errors_as_no_effect() -> Generator[None]:
    """Classify git failures in a read-only block as having had no effect."""
    try:
        yield
    except GitFailed as error:
        message = f"{error}. The remote is unchanged"
        raise (Refused if _PERMANENT_ERROR_PATTERN.search(error.stderr) else NothingHappened)(
            message
        ) from error


def compute_object_id(kind: str, content: bytes, oid_length: int) -> str:
    """Return the git object ID for the content, using the hash that has `oid_length` hex digits."""
    hashed = b"%s %d\0%s" % (kind.encode(), len(content), content)
    algorithm = hashlib.sha256 if oid_length == hashlib.sha256().digest_size * 2 else hashlib.sha1
    return algorithm(hashed).hexdigest()


def _raise_if_push_not_applied(error: GitFailed, refs: set[str]) -> None:
    if "does not support --atomic" in error.stderr:
        raise Refused(
            "the remote does not support git push --atomic, which is needed to record which step created the branch. "
            "Nothing was pushed. On your own server, enable receive.advertiseAtomic. Azure DevOps and AWS CodeCommit "
            "are reported to lack atomic pushes; for them, write a tool that uses the host's API"
        ) from error
    if _CONNECT_ERROR_PATTERN.search(error.stderr):
        raise NothingHappened(f"{error}. Nothing was pushed") from error
    reports = {ref: reason for flag, ref, reason in _PUSH_STATUS_PATTERN.findall(error.output) if flag == "!"}
    if set(reports) != refs or not all("rejected]" in reason for reason in reports.values()):
        return
    permanent = [reason for reason in reports.values() if not _RETRYABLE_REJECTION_PATTERN.search(reason)]
    message = f"the remote rejected the push: {'; '.join(sorted({*reports.values()}))}. No ref was updated"
    raise (Refused if permanent else NothingHappened)(f"{message} ({error.stderr})") from error
