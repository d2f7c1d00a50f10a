"""Tool that writes a file under a configured folder. The undo restores the previous state."""

import base64
import hashlib
from datetime import timedelta
from typing import Annotated

from pydantic import AfterValidator, BaseModel, ConfigDict, Field
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Risk,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
    time_left,
)
from rescind.evidence import Conflict, NothingHappened
from rescind.tools._settings import FolderAlias
from rescind.tools._system_names import identify_host
from rescind.tools.files._safe_file import FileLocation, FileSnapshot, identify_folder, open_file_location

_MIN_WRITE_SECONDS = 1.0
"""A write starts only if the attempt has this much time left."""


def _validate_relative_path(path: str) -> str:
    parts = path.split("/")
    if "\0" in path or any(part in ("", ".", "..") or len(part.encode()) > 200 for part in parts):
        raise ValueError(
            f"{path!r} is not a valid path inside the folder. Use a relative path such as reports/2026.txt"
        )
    return path


class WriteFile(Request):
    """Write a text file. Parent directories are not created and symlinks are not followed.

    Attributes:
        folder: Alias of a folder configured on the worker.
        path: Path relative to the folder, such as `reports/2026.txt`.
        text: The complete content, written as UTF-8.
    """

    folder: FolderAlias
    path: Annotated[str, Field(min_length=1, max_length=1_000), AfterValidator(_validate_relative_path)]
    text: Annotated[str, Field(max_length=200_000)]


class WrittenFile(Result):
    """A file that was written, with the SHA-256 of its content."""

    folder: str
    path: str
    sha256: str


class FileBefore(BaseModel):
    """The before-image.

    Attributes:
        file: The previous file, or None if it did not exist.
        host: Identifies the machine that read it. None if it was not recorded.
    """

    model_config = ConfigDict(frozen=True)

    file: FileSnapshot | None
    host: str | None = None


@activity.defn(no_thread_cancel_exception=True)
def write_file(call: Call[WriteFile]) -> WrittenFile:
    """Replace the file atomically and mark it with the call key, preserving its mode, group and attributes.

    Raises:
        Refused: The path crosses a symlink, or the target is not a regular file owned by the worker's user.
    """
    request = call.request
    content = call.request.text.encode()
    with open_file_location(request.folder, request.path) as location:
        if remembered(FileBefore):
            location.remove_temp_files(call.key)
        current = location.read_snapshot()
        is_applied = current is not None and current.key == call.key
        if current is not None and current.digest == _hash_text(request) and not is_applied:
            return _build_result(request, changed=False)
        before = remember_blocking(FileBefore(file=current, host=identify_host())).file
        if not is_applied:
            if time_left() < _MIN_WRITE_SECONDS:
                raise NothingHappened(
                    "too little of the attempt's time remained after reading the file. Nothing was written"
                )
            location.write_atomically(content, before, call.key, call.key)
    return _build_result(request)


@activity.defn(no_thread_cancel_exception=True)
def put_file_back(receipt: Receipt[WriteFile, WrittenFile]) -> Restoration:
    """Restore the previous file, or remove the file if the step created it.

    The comparison and the replacement are not atomic: another program's write between the two is overwritten.

    Raises:
        Conflict: The file was modified, replaced or removed after the step. Nothing was changed.
    """
    call = receipt.call
    request = receipt.call.request
    before = receipt.before_as(FileBefore)
    with open_file_location(request.folder, request.path) as location:
        location.remove_temp_files(call.key, call.undo_key)
        current = location.read_snapshot()
        if before is not None and _matches_before_image(current, before):
            if doubt := _explain_other_host(location, before):
                return Restoration.unverified(doubt)
            return Restoration.nothing(f"{location.display_name} is already in its previous state")
        if (
            before is None
            or current is None
            or (current.key, current.digest) != (call.key, _hash_text(request))
        ):
            raise Conflict(_format_file_conflict(location, current))
        _restore_snapshot(location, before.file, call.undo_key)
        if not _matches_before_image(location.read_snapshot(), before):
            return Restoration.unverified(
                f"{location.display_name} was restored, but now differs from its previous state"
            )
    return Restoration.exact()


@activity.defn(no_thread_cancel_exception=True)
def find_file(call: Call[WriteFile]) -> Applied[WrittenFile] | Absent | Unknown:
    """Look up the outcome from the call key stored on the file and from its content.

    A temporary file of an interrupted attempt is partial work, which a retry or the compensation removes.
    """
    request = call.request
    before = remembered(FileBefore)
    if before is None:
        return Absent()  # the before-image is recorded before any write
    with open_file_location(request.folder, request.path) as location:
        temp_files = location.list_temp_files(call.key)  # first, so that a concurrent rename is not missed
        current = location.read_snapshot()
        if current is not None and current.key == call.key:
            # An edit in place keeps the key, which shows only that the step once wrote the file.
            is_restored = before.file and _hash_text(request) != current.digest == before.file.digest
            why = f"the step wrote {location.display_name}, which now has its previous content again"
            return Unknown(why=why) if is_restored else Applied(result=_build_result(request))
        if _matches_before_image(current, before):
            if not temp_files:
                doubt = _explain_other_host(location, before)
                return Unknown(why=doubt) if doubt else Absent()
            why = f"{location.display_name} is unchanged, but the temporary file {temp_files[0]} remains"
            return Applied(result=_build_result(request), partial=True, why=why)
        return Unknown(
            why=f"{_format_file_conflict(location, current)}. It is unknown whether this step wrote the file first"
        )


def _identify_root(request: WriteFile) -> str:
    return identify_folder(request.folder)


WRITE_FILE = Tool(
    name="files.write",
    description="Write a text file. The undo restores the previous state unless the file has changed again.",
    forward=write_file,
    compensate=put_file_back,
    lookup=find_file,
    system=_identify_root,
    is_reversible=True,
    quick=True,
    acts_on=("files/{folder}/{path}",),
    detect_conflicts=True,
    allow_repeats=True,
    risk=Risk.LOW,
    timeout=timedelta(seconds=5),
    undo_timeout=timedelta(seconds=5),
)


def _restore_snapshot(location: FileLocation, before: FileSnapshot | None, undo_key: str) -> None:
    if before is None:
        location.remove()
        return
    content = base64.b64decode(before.content)
    location.write_atomically(content, before, before.key, undo_key, before.changed_at)


def _matches_before_image(current: FileSnapshot | None, before: FileBefore) -> bool:
    return before.file is None if current is None else current.is_as(before.file)


def _explain_other_host(location: FileLocation, before: FileBefore) -> str | None:
    """Return why the previous state proves nothing here. A cloned machine has its own folder of the same name."""
    if before.host in (None, identify_host()):
        return None
    return (
        f"{location.display_name} is in its previous state here, but the step ran on another host or before a "
        "restart. If the workers do not share the folder, check the file on the other hosts"
    )


def _format_file_conflict(location: FileLocation, current: FileSnapshot | None) -> str:
    state = (
        "has been deleted"
        if current is None
        else f"has been modified (SHA-256 {current.digest[:12]}, call key {current.key})"
    )
    return f"{location.display_name} {state}. Nothing was changed. Decide manually which version to keep"


def _hash_text(request: WriteFile) -> str:
    return hashlib.sha256(request.text.encode()).hexdigest()


def _build_result(request: WriteFile, *, changed: bool = True) -> WrittenFile:
    return WrittenFile(changed=changed, folder=request.folder, path=request.path, sha256=_hash_text(request))
