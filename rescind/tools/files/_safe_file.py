"""Atomic file replacement under a configured root, without following symlinks.

Each directory is opened relative to its parent with O_NOFOLLOW, so even a symlink created concurrently cannot lead
outside the root. The call key is stored in an extended attribute, which moves with the file and disappears when another
writer replaces it.
"""

import base64
import errno
import hashlib
import os
import stat
import uuid
from collections.abc import Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from pydantic import BaseModel, ConfigDict

from rescind.evidence import NothingHappened, Refused
from rescind.tools._settings import settings
from rescind.tools._system_names import identify_directory
from rescind.tools.files._xattrs import read_xattrs, remove_xattr, write_xattr

MAX_FILE_BYTES = 256 * 1024
"""Size limit for a file being replaced, because the ledger stores its entire content."""

_KEY_XATTR = "user.rescind.key"
_ACL_XATTR = "system.posix_acl_access"
_DIRECTORY_OPEN_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_FILE_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class FileSnapshot(BaseModel):
    """The content and metadata of a file.

    Attributes:
        content: The content in base64.
        changed_at: Modification time in nanoseconds since the epoch.
        key: Key of the call that wrote the file, if any.
        group: Group ID. None if it was not recorded.
        attributes: Extended attributes in base64, including ACLs. None if they were not recorded.
    """

    model_config = ConfigDict(frozen=True)

    content: str
    mode: int
    changed_at: int
    key: str | None
    group: int | None = None
    attributes: dict[str, str] | None = None

    def is_as(self, other: FileSnapshot | None) -> bool:
        """Return True if this snapshot matches every field that `other` recorded."""
        if other is None:
            return False
        fields = {name for name, value in other if value is not None} | {"key"}
        return self.model_dump(include=fields) == other.model_dump(include=fields)

    @property
    def digest(self) -> str:
        """SHA-256 of the content."""
        return hashlib.sha256(base64.b64decode(self.content)).hexdigest()


@dataclass(frozen=True, slots=True)
class FileLocation:
    """An open directory and a file name in it. Created by `open_file_location`."""

    directory_fd: int
    name: str
    display_name: str

    def read_snapshot(self) -> FileSnapshot | None:
        """Return a snapshot of the file, or None if it does not exist.

        Raises:
            Refused: The file is too large, is not a regular file, has hard links or belongs to another user.
        """
        try:
            fd = os.open(self.name, _FILE_OPEN_FLAGS, dir_fd=self.directory_fd)
        except FileNotFoundError:
            return None
        except OSError as error:
            if error.errno == errno.ELOOP:
                raise Refused(
                    f"{self.display_name} is a symbolic link. Nothing was changed. Use the path of its target"
                ) from error
            raise
        try:
            file_stat = os.fstat(fd)
            self._require_replaceable(file_stat)
            with os.fdopen(fd, "rb", closefd=False) as opened_file:
                content = opened_file.read(MAX_FILE_BYTES + 1)
            if len(content) > MAX_FILE_BYTES:
                raise Refused(
                    f"{self.display_name} has more than {MAX_FILE_BYTES} bytes. Nothing was changed"
                )
            return FileSnapshot(
                content=base64.b64encode(content).decode(),
                mode=stat.S_IMODE(file_stat.st_mode),
                changed_at=file_stat.st_mtime_ns,
                key=_read_key_xattr(fd),
                group=file_stat.st_gid,
                attributes=_read_xattrs_except_key(fd),
            )
        finally:
            os.close(fd)

    def write_atomically(
        self,
        content: bytes,
        template: FileSnapshot | None,
        key: str | None,
        writer_key: str,
        changed_at: int | None = None,
    ) -> None:
        """Create or replace the file atomically.

        Args:
            content: The new content.
            template: Snapshot to copy the mode, group and attributes from. None uses the defaults.
            key: Call key to store on the file.
            writer_key: Key of the writing call, used to name the temporary file.
            changed_at: Modification time in nanoseconds since the epoch. None means now.

        Raises:
            NothingHappened: The write failed.
            Refused: The file system lacks extended attributes, or the worker cannot copy the group or attributes.
        """
        temp_name = f"{_temp_file_prefix(writer_key)}{uuid.uuid4().hex}"
        fd = os.open(
            temp_name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=self.directory_fd
        )
        try:
            with os.fdopen(fd, "wb") as opened_file:
                opened_file.write(content)
                opened_file.flush()
                self._copy_permissions(fd, template)
                self._write_key_xattr(fd, key)
                if changed_at is not None:
                    os.utime(fd, ns=(changed_at, changed_at))
                os.fsync(fd)
            os.rename(temp_name, self.name, src_dir_fd=self.directory_fd, dst_dir_fd=self.directory_fd)
        except OSError as error:
            raise NothingHappened(
                f"{self.display_name} could not be written: {error}. Nothing was changed"
            ) from error
        finally:
            with suppress(FileNotFoundError):
                os.unlink(temp_name, dir_fd=self.directory_fd)
        os.fsync(self.directory_fd)

    def remove(self) -> None:
        """Remove the file if it exists."""
        with suppress(FileNotFoundError):
            os.unlink(self.name, dir_fd=self.directory_fd)
        os.fsync(self.directory_fd)

    def list_temp_files(self, *writer_keys: str) -> list[str]:
        """Return the names of the temporary files that killed or running attempts have created."""
        prefixes = tuple(map(_temp_file_prefix, writer_keys))
        names = os.listdir(self.directory_fd)  # noqa: PTH208  (pathlib does not accept directory descriptors)
        return [name for name in names if name.startswith(prefixes)]

    def remove_temp_files(self, *writer_keys: str) -> None:
        """Remove temporary files left by killed attempts. An attempt that is still running fails and is retried."""
        for name in self.list_temp_files(*writer_keys):
            with suppress(FileNotFoundError):
                os.unlink(name, dir_fd=self.directory_fd)

    def _copy_permissions(self, fd: int, template: FileSnapshot | None) -> None:
        """Copy the group, mode and attributes, which a replacement file does not inherit."""
        if template is None:
            os.fchmod(fd, 0o644)
            return
        try:
            if template.group is not None:
                os.fchown(fd, -1, template.group)
            os.fchmod(fd, template.mode)
            existing = _read_xattrs_except_key(fd)
            for name, value in (template.attributes or {}).items():
                if existing.get(name) != value:
                    write_xattr(fd, name, base64.b64decode(value))
            if template.attributes is not None and _ACL_XATTR in existing.keys() - template.attributes.keys():
                remove_xattr(fd, _ACL_XATTR)  # inherited from the directory's default ACL
        except PermissionError as error:
            raise Refused(
                f"{self.display_name} has a group or attributes that this worker cannot set, so other users could lose "
                "access. Nothing was changed. Add the worker's user to the group"
            ) from error
        # chmod can drop the set-group-ID bit silently.
        if stat.S_IMODE(os.fstat(fd).st_mode) != template.mode:
            raise Refused(
                f"{self.display_name} has the mode {template.mode:o}, which this worker cannot set. Nothing was "
                "changed. Add the worker's user to the file's group"
            )

    def _write_key_xattr(self, fd: int, key: str | None) -> None:
        if key is None:
            return
        try:
            write_xattr(fd, _KEY_XATTR, key.encode())
        except OSError as error:
            if error.errno == errno.ENOTSUP:
                raise Refused(
                    f"the file system of {self.display_name} does not support extended attributes, which are needed to "
                    "record which step wrote the file. Nothing was changed. Use a file system such as ext4, XFS or "
                    "APFS"
                ) from error
            raise

    def _require_replaceable(self, file_stat: os.stat_result) -> None:
        problems = {
            "is not a regular file": not stat.S_ISREG(file_stat.st_mode),
            "has multiple hard links": file_stat.st_nlink > 1,
            "belongs to another user": file_stat.st_uid != os.geteuid(),
        }
        for problem, applies in problems.items():
            if applies:
                raise Refused(
                    f"{self.display_name} {problem}, so it cannot be replaced and restored. Nothing was changed"
                )


def identify_folder(alias: str) -> str:
    """Return a name for the folder that does not depend on where it is mounted. Raise `Refused` if it is missing."""
    try:
        return f"the folder {alias!r} ({identify_directory(settings().file_root(alias))})"
    except (FileNotFoundError, NotADirectoryError, PermissionError) as error:
        raise Refused(
            f"the folder {alias!r} is missing or inaccessible: {error.strerror}. Nothing was changed. "
            "Create or mount it"
        ) from error


@contextmanager
def open_file_location(alias: str, path: str) -> Generator[FileLocation]:
    """Open the parent directory of `path` under the root configured as `alias`.

    Raises:
        Refused: A directory is missing or inaccessible, or the path crosses a symlink or a file.
    """
    root = settings().file_root(alias)
    *folders, name = path.split("/")
    subject = f"the file {path!r} in the folder {alias!r}"
    directory_fds: list[int] = []
    try:
        directory_fds.append(os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
        for segment in folders:
            directory_fds.append(os.open(segment, _DIRECTORY_OPEN_FLAGS, dir_fd=directory_fds[-1]))
        yield FileLocation(directory_fds[-1], name, subject)
    except (FileNotFoundError, NotADirectoryError, PermissionError) as error:
        raise Refused(
            f"a parent directory of {subject} is missing, inaccessible, a symbolic link or a file: {error.strerror}. "
            "Nothing was changed. Create the directory first"
        ) from error
    finally:
        for folder in directory_fds:
            os.close(folder)


def _read_key_xattr(fd: int) -> str | None:
    key = read_xattrs(fd).get(_KEY_XATTR)
    return None if key is None else key.decode(errors="replace")


def _read_xattrs_except_key(fd: int) -> dict[str, str]:
    """Return all extended attributes except the call key, in base64."""
    return {
        name: base64.b64encode(value).decode()
        for name, value in read_xattrs(fd).items()
        if name != _KEY_XATTR
    }


def _temp_file_prefix(writer_key: str) -> str:
    return f".rescind-{writer_key}-"
