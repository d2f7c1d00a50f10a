"""The history, checkpoints and undo, with the official filesystem and memory servers and two sessions."""

# ruff: noqa: ASYNC240  (small local files)

import asyncio
import json
import secrets
import uuid
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from temporalio.client import Client, WorkflowFailureError

from rescind.ledger import Ledger
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.mcp.proxies import (
    NOTES_DECLARATION,
    Proxy,
    get_text,
    interrupt_undo,
    notes_command,
    run_proxy,
    run_rescind,
    run_rescind_process,
    run_server_proxy,
)
from tests.rescind.mcp.upstreams import filesystem_server, memory_server
from tests.support import forked

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("files").resolve()


@pytest.fixture
def file(root: Path) -> Path:
    path = root / uuid.uuid4().hex
    path.write_text("original\n")
    return path


@pytest.fixture(scope="module")
async def proxy(proxy_environment: dict[str, str], root: Path) -> AsyncIterator[Proxy]:
    """A client of revision 2026-07-28, in front of a server that only has the handshake."""
    async with run_server_proxy(proxy_environment, filesystem_server(root), mode="auto") as running:
        yield running


async def write(proxy: Proxy, file: Path, text: str) -> str:
    return await proxy.write("write_file", path=str(file), content=text)


async def test_write_is_one_committed_saga(proxy: Proxy, file: Path, ledger: Ledger) -> None:
    """The history alone identifies a change, because a client may hide the appended ID. Reads are not in it."""
    text = f"é\0{secrets.token_hex(100_000)}"
    change = await write(proxy, file, text)
    assert get_text(await proxy.call("read_text_file", path=str(file))) == text

    history = await proxy.ask("history", limit=1)
    (entry,) = history["changes"]
    assert (entry["id"], entry["session"], entry["state"]) == (change, history["session"], "applied")
    assert "write_file" in entry["call"]
    assert file.name in entry["call"]
    (saga,) = [saga for saga in await ledger.sagas() if f"/{change}/" in saga.id]
    assert (saga.state, saga.effects) == ("committed", 1)


async def test_dry_run_then_undo(proxy: Proxy, file: Path) -> None:
    """Several writes to one file are previewed without a conflict, and undone newest first, once."""
    kept = await write(proxy, file, "kept\n")
    await proxy.ask("checkpoint", name="before the rewrite")
    first, second = await write(proxy, file, "first\n"), await write(proxy, file, "second\n")

    preview = await proxy.ask("undo", since="before the rewrite", dry_run=True)
    assert [(entry["id"], entry["status"]) for entry in preview["changes"]] == [
        (second, "ready"),
        (first, "ready"),
    ]
    assert {"-second", "+first"} <= set(preview["changes"][0]["diff"].splitlines())
    assert {"-first", "+kept"} <= set(preview["changes"][1]["diff"].splitlines())
    assert file.read_text() == "second\n"

    assert list((await proxy.undo(since="before the rewrite")).items()) == [
        (second, "undone"),
        (first, "undone"),
    ]
    assert await proxy.undo(since="before the rewrite") == {}
    assert await proxy.undo(changes=[first]) == {first: "already_undone"}
    assert file.read_text() == "kept\n"
    assert (await proxy.fetch_states())[kept] == "applied"


async def test_conflict_keeps_only_its_change(proxy: Proxy, file: Path) -> None:
    """The edit is kept, other files are restored, and no operator is involved, so the undo can be retried."""
    older, newer = file.with_suffix(".older"), file.with_suffix(".newer")
    changes = [await write(proxy, path, "written\n") for path in (older, file, newer)]
    file.write_text("edited by hand\n")

    preview = await proxy.ask("undo", changes=changes, dry_run=True)
    assert [entry["status"] for entry in preview["changes"]] == ["ready", "conflict", "ready"]
    result = await proxy.call("rescind_undo", changes=changes)
    assert result.is_error
    assert [entry["status"] for entry in result.structured_content["changes"]] == [
        "undone",
        "conflict",
        "undone",
    ]
    assert preview["stopped_at"] == result.structured_content["stopped_at"] == changes[1]
    assert (older.exists(), file.read_text(), newer.exists()) == (False, "edited by hand\n", False)
    assert (await proxy.fetch_states())[changes[1]] == "applied"

    file.write_text("written\n")
    await proxy.undo(changes=changes)
    assert (older.exists(), file.read_text()) == (False, "original\n")


async def test_force_saves_the_later_edit(
    proxy: Proxy, file: Path, proxy_environment: dict[str, str]
) -> None:
    """It restores edited and deleted files, and leaves what it could not save or bring back, as it has planned."""
    created, deleted, binary, moved, lost, link, other = (file.with_suffix(f".{name}") for name in "abcdefg")
    for path in (deleted, binary, moved, lost, link, other):
        path.write_text("original\n")
    start = (await proxy.ask("checkpoint"))["checkpoint"]
    await proxy.write("edit_file", path=str(deleted), edits=[{"oldText": "original", "newText": "new"}])
    for path in (file, file, created, binary, link):
        await write(proxy, path, secrets.token_hex())
    for path in (moved, lost):
        await proxy.write("move_file", source=str(path), destination=f"{path}2")
    for path in (file, created, moved, other):
        path.write_text(f"edit of {path.name}")
    for path in (deleted, link, Path(f"{lost}2")):
        path.unlink()
    link.symlink_to(other)
    binary.write_bytes(b"\xff")

    forced = await run_rescind_process(
        proxy_environment, "undo", "--since", start, "--force", "--yes", "--json"
    )

    entries = json.loads(forced.out)["changes"]
    assert (forced.code, [entry["status"] for entry in entries]) == (3, ["conflict"] * 4 + ["undone"] * 4)
    assert "[4/4]" in forced.err
    assert (file.read_text(), deleted.read_text(), created.exists()) == ("original\n", "original\n", False)
    assert (binary.read_bytes(), moved.read_text()) == (b"\xff", f"edit of {moved.name}")
    assert other.read_text() == f"edit of {other.name}"
    saved = [Path(entry["saved"], "text").read_text() for entry in entries if "saved" in entry]
    assert saved == [f"edit of {created.name}", f"edit of {file.name}"]


async def test_undone_change_has_no_old_error(
    proxy: Proxy, file: Path, ledger: Ledger, client: Client
) -> None:
    """The history gives the reason while a change is stuck, but not after a later undo has succeeded."""
    change = await write(proxy, file, "new\n")
    (saga,) = [saga for saga in await ledger.sagas() if f"/{change}/" in saga.id]
    params = UndoSagaInput(saga=saga.id.partition("/")[2], who="test", why="test", committed=True)

    for text, expected in (("edited\n", ("needs an operator", True)), ("new\n", ("undone", False))):
        file.write_text(text)
        with suppress(WorkflowFailureError):
            await (await start_undo(client, params, join=False)).result()
        (entry,) = (await proxy.ask("history", change=change))["changes"]
        assert (entry["state"], "detail" in entry) == expected, entry


async def test_since_after_a_purge(
    proxy: Proxy, file: Path, ledger: Ledger, proxy_environment: dict[str, str]
) -> None:
    """An undo that cannot reach its checkpoint is rejected. The newer changes can still be undone."""
    start = (await proxy.ask("checkpoint"))["checkpoint"]
    purged, newer = (
        await write(proxy, file, "purged\n"),
        await write(proxy, file.with_suffix(".newer"), "newer\n"),
    )
    (saga,) = [saga for saga in await ledger.sagas() if f"/{purged}/" in saga.id]
    async with Ledger(proxy_environment["RESCIND_LEDGER_ADMIN_DSN"], connections=1) as owner:
        assert (await owner.purge(older_than=timedelta(microseconds=1), prefix=saga.id)).purged == 1

    assert (await proxy.call("rescind_undo", since=start)).is_error
    assert await proxy.undo(since=purged) == {newer: "undone"}
    assert (await proxy.call("rescind_undo", since=start)).is_error
    assert file.read_text() == "purged\n"


async def test_terminal_keeps_a_later_edit(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """A conflict leaves the change applied. The filesystem server does not need the client's working directory."""
    data, cwd = tmp_path.resolve() / "data", tmp_path / "project"
    data.mkdir()
    cwd.mkdir()
    environment = proxy_environment | {"PYTHONPATH": str(forked.ROOT)}
    async with run_server_proxy(environment, filesystem_server(data), cwd=cwd) as proxy:
        change = await write(proxy, data / "a", "new")
    cwd.rmdir()

    (data / "a").write_text("edited by hand")
    refused = await run_rescind(proxy_environment, "undo", change, "--yes")
    assert (refused.code, (data / "a").read_text()) == (2, "edited by hand"), refused

    (data / "a").write_text("new")
    undone = await run_rescind(proxy_environment, "undo", change, "--yes")
    assert (undone.code, (data / "a").exists()) == (0, False), undone


async def test_terminal_needs_the_same_variables(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """A variable that was not recorded must be exported with its value. Ctrl-C then lets the undo finish."""
    ours, theirs = tmp_path / "ours", tmp_path / "theirs"
    for folder, text in ((ours, "old"), (theirs, "new")):
        folder.mkdir()
        (folder / "a").write_text(text)
    command = ("sh", "-c", 'exec "$0" "$1" "$KEYSTORE_DIR"', *notes_command(ours)[:2])
    environment = proxy_environment | {"KEYSTORE_DIR": str(ours)}
    async with run_proxy(environment, *NOTES_DECLARATION, *command) as proxy:
        change = await proxy.write("put", name="a", text="new")

    for variables in ({}, {"KEYSTORE_DIR": str(theirs)}):
        refused = await run_rescind(proxy_environment | variables, "undo", change, "--yes")
        assert (refused.code, "KEYSTORE_DIR" in refused.err) == (4, True), refused

    undone = await interrupt_undo(environment, ours, change, "--yes")
    assert undone.code == 0, undone
    assert [(folder / "a").read_text() for folder in (ours, theirs)] == ["old", "new"]


async def test_history_pages_continue_without_gaps(proxy: Proxy, file: Path) -> None:
    """Pages continue without a gap, and one change can be read with its result."""
    changes = [await write(proxy, file, str(number)) for number in range(3)]

    first = await proxy.ask("history", limit=2)
    second = await proxy.ask("history", limit=1, before=first["next_before"])
    assert [entry["id"] for entry in first["changes"] + second["changes"]] == changes[::-1]
    (entry,) = (await proxy.ask("history", change=changes[0]))["changes"]
    assert file.name in entry["result"]


@pytest.mark.parametrize(
    "arguments",
    [
        {},
        {"changes": []},
        {"since": "no such name"},
        {"since": "000000000-aaaaaa"},
        {"since": "zzzzzzzzz-aaaaaa"},
        {"since": "2999-01-01"},
        {"changes": ["CHANGE"], "force": True},
        {"changes": ["CHANGE"], "since": "CHANGE"},
        {"changes": ["CHANGE"], "dryRun": True},
        {"changes": ["CHANGE"], "dry_run": "true"},
        {"changes": ["CHANGE", "000000000-000000"]},
        {"changes": ["CHANGE", "../other"]},
        {"last": 1},
    ],
    ids=str,
)
async def test_invalid_undo_changes_nothing(proxy: Proxy, file: Path, arguments: dict[str, Any]) -> None:
    """The whole request is rejected, including its valid part."""
    change = await write(proxy, file, "new\n")

    result = await proxy.call("rescind_undo", **json.loads(json.dumps(arguments).replace("CHANGE", change)))

    assert result.is_error
    assert file.read_text() == "new\n"


async def test_write_with_invalid_arguments_is_rejected_without_change(proxy: Proxy, file: Path) -> None:
    """Arguments that do not match the schema are rejected without a change."""
    before = await proxy.fetch_states()

    assert (await proxy.call("write_file", path=str(file), content=1)).is_error

    assert (file.read_text(), await proxy.fetch_states()) == ("original\n", before)


async def test_undo_since_checkpoint_keeps_other_sessions_writes(
    proxy_environment: dict[str, str], tmp_path: Path
) -> None:
    """Concurrent writes are all kept, and an undo since a checkpoint leaves the other session's work.

    Without the lock, the memory server keeps only some of the writes that run concurrently.
    """
    graph, server = tmp_path / "graph.jsonl", memory_server(tmp_path / "graph.jsonl")

    def read_names() -> set[str]:
        return {json.loads(line)["name"] for line in graph.read_text().splitlines()}

    async def create(proxy: Proxy, name: str) -> str:
        return await proxy.write(
            "create_entities", entities=[{"name": name, "entityType": "t", "observations": []}]
        )

    async with (
        run_server_proxy(proxy_environment, server) as ours,
        run_server_proxy(proxy_environment, server) as theirs,
    ):
        checkpoint = (await ours.ask("checkpoint"))["checkpoint"]
        writes = [
            create(proxy, f"{name}{n}") for name, proxy in (("a", ours), ("b", theirs)) for n in range(4)
        ]
        changes = await asyncio.gather(*writes)
        assert len(read_names()) == 8
        assert set(await theirs.fetch_states()) == set(changes)

        result = await ours.ask("undo", since=checkpoint)

    assert set(result["kept_from_other_sessions"]) == set(changes[4:])
    assert read_names() == {"b0", "b1", "b2", "b3"}
