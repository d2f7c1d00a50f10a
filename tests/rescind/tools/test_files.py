"""The tool that writes files, on a real file system: what was there before comes back, and no way leads out."""

import json
import os
import signal
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from rescind import Absent, Applied, Call, Grade, Receipt, Unknown
from rescind.evidence import Conflict, NothingHappened, Refused
from rescind.tools.files import FileBefore, WriteFile, WrittenFile, find_file, put_file_back, write_file
from rescind.tools.files._safe_file import MAX_FILE_BYTES
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.fake_providers import make_call


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder that the worker knows as `notes`, with one file in it and a secret beside it."""
    root = tmp_path / "root"
    (root / "a").mkdir(parents=True)
    (root / "a/kept.txt").write_text("old\n")
    (root / "a/kept.txt").chmod(0o640)
    os.utime(root / "a/kept.txt", (1_000_000, 1_000_000))
    (tmp_path / "secret.txt").write_text("secret\n")
    monkeypatch.setenv("RESCIND_FILE_ROOTS", json.dumps({"notes": str(root)}))
    return root


def wanted(path: str = "a/kept.txt", text: str = "new\n") -> Call[WriteFile]:
    return make_call(WriteFile(folder="notes", path=path, text=text))


def receipt(
    call: Call[WriteFile], made: WrittenFile, attempts: AttemptRunner
) -> Receipt[WriteFile, WrittenFile]:
    return Receipt(call=call, before=attempts.image, result=made)


def snapshot(root: Path) -> dict[str, tuple[bytes, int, int, list[str]]]:
    """Every file below the folder's parent: content, permissions, time of change and attributes."""
    return {
        str(each): (each.read_bytes(), each.stat().st_mode, each.stat().st_mtime_ns, os.listxattr(each))
        for each in root.parent.rglob("*")
        if each.is_file()
    }


@pytest.mark.parametrize("path", ["a/kept.txt", "a/new.txt", "new.txt"])
async def test_write_look_up_put_back(root: Path, path: str) -> None:
    """It holds the text with the permissions it had, is found, and twice put back everything is as it was."""
    before, attempts, call = snapshot(root), AttemptRunner(), wanted(path)
    assert await attempts.run(find_file, call) == Absent()
    made = await attempts.run(write_file, call)
    assert (root / path).read_text() == "new\n"
    assert (root / path).stat().st_mode & 0o777 == (0o640 if "kept" in path else 0o644)
    assert await attempts.run(write_file, call) == made
    assert await attempts.run(find_file, call) == Applied(result=made)
    grades = [(await attempts.run(put_file_back, receipt(call, made, attempts))).grade for _ in range(2)]
    assert grades == [Grade.EXACT, Grade.NOTHING]
    assert snapshot(root) == before
    assert await attempts.run(find_file, call) == Absent()


async def test_two_steps_on_one_file(root: Path) -> None:
    """Undone last first, each finds the file as it had left it."""
    before, steps = snapshot(root), [(AttemptRunner(), wanted(text=text)) for text in ("one", "two")]
    made = [await attempts.run(write_file, call) for attempts, call in steps]
    for (attempts, call), result in reversed(list(zip(steps, made, strict=True))):
        undone = await attempts.run(put_file_back, receipt(call, result, attempts))
        assert undone.grade is Grade.EXACT
    assert snapshot(root) == before


@pytest.mark.parametrize("change", ["edited", "replaced", "removed", "the same text again"])
async def test_undo_after_external_file_change_raises_conflict(root: Path, change: str) -> None:
    """Conflict, and what they did stays."""
    file, attempts, call = root / "a/kept.txt", AttemptRunner(), wanted()
    made = await attempts.run(write_file, call)
    if change == "edited":
        with file.open("a") as opened:
            opened.write("theirs\n")
    else:
        file.unlink()
        if change != "removed":
            file.write_text("theirs\n" if change == "replaced" else "new\n")
    theirs = snapshot(root)
    with pytest.raises(Conflict, match="Decide manually"):
        await attempts.run(put_file_back, receipt(call, made, attempts))
    assert snapshot(root) == theirs
    if change != "edited":
        assert isinstance(await attempts.run(find_file, call), Unknown)


async def test_it_holds_the_text_already(root: Path) -> None:
    """Nothing is changed, and the result says so."""
    before = snapshot(root)
    assert not (await AttemptRunner().run(write_file, wanted(text="old\n"))).changed
    assert snapshot(root) == before


@pytest.mark.parametrize(
    "path", ["../secret.txt", "a/../../secret.txt", "/etc/passwd", "a//b", "a/./b", "", "a/", "a\0b"]
)
def test_path_outside_root_fails_validation(path: str) -> None:
    """It is refused before anything is looked at."""
    with pytest.raises(ValueError, match="path"):
        wanted(path)


@pytest.mark.parametrize("path", ["link.txt", "out/secret.txt", "dangling.txt", "loop/x.txt"])
async def test_write_through_symlink_is_rejected(root: Path, path: str) -> None:
    """It is not followed, wherever it leads, and nothing is changed."""
    (root / "link.txt").symlink_to("../secret.txt")
    (root / "out").symlink_to("..")
    (root / "dangling.txt").symlink_to("../made.txt")
    (root / "loop").symlink_to("loop")
    before = snapshot(root)
    with pytest.raises(Refused, match="link"):
        await AttemptRunner().run(write_file, wanted(path))
    assert snapshot(root) == before


async def test_undo_through_folder_replaced_by_symlink_is_rejected(root: Path, tmp_path: Path) -> None:
    """The undo does not follow it either."""
    attempts, call = AttemptRunner(), wanted("a/secret.txt")
    made = await attempts.run(write_file, call)
    (root / "a").rename(root / "b")
    (root / "a").symlink_to(tmp_path)
    with pytest.raises(Refused, match="link"):
        await attempts.run(put_file_back, receipt(call, made, attempts))
    assert (tmp_path / "secret.txt").read_text() == "secret\n"


@pytest.mark.parametrize("kind", ["a folder", "a pipe", "two names", "too large", "no such folder"])
async def test_write_over_special_or_oversized_file_is_rejected(root: Path, kind: str) -> None:
    """It is refused, at once, and stays as it is."""
    place = root / "x"
    if kind == "a folder":
        place.mkdir()
    elif kind == "a pipe":
        os.mkfifo(place)
    elif kind == "two names":
        place.hardlink_to(root / "a/kept.txt")
    elif kind == "too large":
        place.write_bytes(b"x" * (MAX_FILE_BYTES + 1))
    before = snapshot(root)
    with pytest.raises(Refused, match="Nothing was changed"):
        await AttemptRunner().run(write_file, wanted("nowhere/x" if kind == "no such folder" else "x"))
    assert snapshot(root) == before


@pytest.mark.parametrize("is_shared", [True, False])
async def test_undo_on_another_host_is_clean_only_if_it_finds_the_file(
    root: Path, is_shared: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts, call = AttemptRunner(), wanted("new.txt")
    made = await attempts.run(write_file, call)
    if not is_shared:
        (root / "new.txt").unlink()
        assert await attempts.run(find_file, call) == Absent()
    monkeypatch.setattr("socket.gethostname", lambda: "clone")
    found = await attempts.run(find_file, call)
    undone = await attempts.run(put_file_back, receipt(call, made, attempts))
    expected = (Applied, Grade.EXACT) if is_shared else (Unknown, Grade.UNVERIFIED)
    assert (type(found), undone.grade, (root / "new.txt").exists()) == (*expected, False)


@pytest.mark.parametrize("next_activity", ["retry", "undo"])
async def test_temporary_file_is_partial_work_that_the_lookup_leaves(root: Path, next_activity: str) -> None:
    """The retry or the undo removes it, and leaves that of another call."""
    attempts, call = AttemptRunner(), wanted("a/new.txt")
    attempts.image = FileBefore(file=None).model_dump(mode="json")
    (root / "a" / ".rescind-another-1").write_text("half")
    assert await attempts.run(find_file, call) == Absent()
    (root / "a" / f".rescind-{call.key}-1").write_text("half")
    interrupted = snapshot(root)
    found = await attempts.run(find_file, call)
    assert (type(found), found.partial, snapshot(root)) == (Applied, True, interrupted)
    if next_activity == "retry":
        await attempts.run(write_file, call)
    else:
        await attempts.run(put_file_back, receipt(call, found.result, attempts))
    names = {each.name for each in (root / "a").iterdir()} - {".rescind-another-1"}
    assert names == ({"kept.txt", "new.txt"} if next_activity == "retry" else {"kept.txt"})
    assert (root / "a" / ".rescind-another-1").exists()


async def test_replaced_file_does_not_inherit_the_default_acl(root: Path) -> None:
    """Otherwise user 33 could read the file, even after the undo."""
    entries = [(0x01, 6, -1), (0x02, 4, 33), (0x04, 4, -1), (0x10, 4, -1), (0x20, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(root / "a", "system.posix_acl_default", acl)
    before, attempts, call = snapshot(root), AttemptRunner(), wanted()
    made = await attempts.run(write_file, call)
    assert os.listxattr(root / "a/kept.txt") == ["user.rescind.key"]
    assert (await attempts.run(put_file_back, receipt(call, made, attempts))).grade is Grade.EXACT
    assert snapshot(root) == before


async def test_no_time_left(root: Path) -> None:
    """Nothing is written in the attempt's last moment."""
    before = snapshot(root)
    with pytest.raises(NothingHappened, match="too little of the attempt's time"):
        await AttemptRunner().run(write_file, wanted(), seconds=0.2)
    assert snapshot(root) == before


async def test_unknown_folder_is_rejected_with_known_names(root: Path) -> None:
    """The call is refused with those that it knows."""
    call = make_call(WriteFile(folder="other", path="x", text=""))
    with pytest.raises(Refused, match=r"known: notes.*RESCIND_FILE_ROOTS"):
        await AttemptRunner().run(write_file, call)


async def test_write_and_undo_preserve_group_and_extended_attributes(root: Path) -> None:
    """Its group and its extended attributes, by which others have access, stay with the new text and come back."""
    if os.geteuid():
        pytest.skip("only root may give a file to any group")
    file = root / "a/kept.txt"
    os.chown(file, -1, 33)
    os.setxattr(file, "user.mime_type", b"text/plain")
    attempts, call = AttemptRunner(), wanted()
    made = await attempts.run(write_file, call)
    assert (file.stat().st_gid, os.getxattr(file, "user.mime_type")) == (33, b"text/plain")
    assert (await attempts.run(put_file_back, receipt(call, made, attempts))).grade is Grade.EXACT
    assert (file.read_text(), file.stat().st_gid, os.listxattr(file)) == ("old\n", 33, ["user.mime_type"])
    assert file.stat().st_mode & 0o777 == 0o640


async def test_undo_with_legacy_before_image_restores_file_exactly(root: Path) -> None:
    """It has no group and no attributes; the file is put back all the same, and known as it was."""
    attempts, call = AttemptRunner(), wanted()
    made = await attempts.run(write_file, call)
    for name in ("group", "attributes"):
        del attempts.image["file"][name]  # type: ignore[index, call-overload, union-attr]
    grades = [(await attempts.run(put_file_back, receipt(call, made, attempts))).grade for _ in range(2)]
    assert grades == [Grade.EXACT, Grade.NOTHING]
    assert (root / "a/kept.txt").read_text() == "old\n"


async def test_without_linux_only_calls(root: Path) -> None:
    """The file is recognized and restored with its attributes if `os` has no xattr functions, as on macOS."""
    os.setxattr(root / "a/kept.txt", "user.colour", b"red")
    before, attempts, call = snapshot(root), AttemptRunner(), wanted()
    with pytest.MonkeyPatch.context() as patch:
        for name in ("getxattr", "listxattr", "removexattr", "setxattr"):
            patch.delattr(os, name)
        made = await attempts.run(write_file, call)
        assert await attempts.run(find_file, call) == Applied(result=made)
        assert (await attempts.run(put_file_back, receipt(call, made, attempts))).grade is Grade.EXACT
    assert snapshot(root) == before


UNDO_KILLED_BEFORE_RENAME = """
import os, sys
from rescind import Receipt
from rescind.tools.files import *
sys.addaudithook(lambda event, args: event == "os.rename" and args[1] == "kept.txt" and os.kill(os.getpid(), 9))
put_file_back(Receipt[WriteFile, WrittenFile].model_validate_json(sys.argv[1]))
"""


@pytest.mark.release
async def test_retry_of_killed_undo_removes_temporary_file(root: Path) -> None:
    """The next attempt removes the temporary file."""
    before, attempts, call = snapshot(root), AttemptRunner(), wanted()
    made = await attempts.run(write_file, call)
    stored = Receipt[WriteFile, WrittenFile](call=call, before=attempts.image, result=made)
    command = [sys.executable, "-c", UNDO_KILLED_BEFORE_RENAME, stored.model_dump_json()]
    assert await attempts.run(subprocess.call, command) == -signal.SIGKILL
    assert len(snapshot(root)) == len(before) + 1
    await attempts.run(put_file_back, stored)
    assert snapshot(root) == before
