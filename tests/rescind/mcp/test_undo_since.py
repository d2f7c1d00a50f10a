"""An undo since a checkpoint or time, across the official filesystem and git servers and client restarts."""

# ruff: noqa: ASYNC240  (small local files)

import asyncio
import json
import os
import subprocess
from pathlib import Path

import pytest
from temporalio.client import Client

from rescind.ledger import Ledger
from rescind.mcp._clients import ClientIndex
from rescind.mcp._records import BackendRecord, UpstreamFolder
from rescind.mcp._selection import UndoRejected
from rescind.mcp._undo_run import UndoRun
from tests.rescind.mcp.backend.support import wait_until
from tests.rescind.mcp.proxies import (
    Proxy,
    interrupt_undo,
    run_notes_proxy,
    run_rescind,
    run_rescind_process,
    run_server_proxy,
)
from tests.rescind.mcp.upstreams import filesystem_server, git_server

pytestmark = pytest.mark.trial

CHANGES = 150 if os.environ.get("RESCIND_SOAK") else 12


@pytest.fixture
def environment(proxy_environment: dict[str, str], tmp_path: Path) -> dict[str, str]:
    """With a private folder of its own, the test's client has no other servers."""
    return proxy_environment | {"RESCIND_MCP_DIRECTORY": str(tmp_path / "private")}


def run_git(root: Path, *arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=root, check=True, capture_output=True, text=True).stdout


def read_repository(root: Path) -> dict[str, str]:
    files = {path.name: path.read_text() for path in root.iterdir() if path.is_file()}
    commands = ("show-ref", "branch", "ls-files --stage")
    return files | {command: run_git(root, *command.split()) for command in commands}


@pytest.mark.timeout(CHANGES * 40)
async def test_one_command_restores_all_but_the_reformatted_file(
    environment: dict[str, str], tmp_path: Path
) -> None:
    """The checkpoint is two restarts old. The chat's dry run says what the terminal's undo then does."""
    root = tmp_path.resolve() / "project"
    root.mkdir()
    repository = {"repo_path": str(root)}
    run_git(root, "init", "--initial-branch=main")
    run_git(root, "config", "user.name", "Ada")
    run_git(root, "config", "user.email", "ada@example.com")
    for name in ("a", "b", "c"):
        (root / name).write_text("original\n")
    run_git(root, "add", ".")
    run_git(root, "commit", "--message=first")
    (root / "notes").write_text("original\n")
    before = read_repository(root)

    async def write(files: Proxy, name: str, text: object) -> str:
        return await files.write("write_file", path=str(root / name), content=str(text))

    servers = filesystem_server(root), git_server(root)
    async with run_server_proxy(environment, servers[0]) as files:
        await files.ask("checkpoint", name="start")
        older = await write(files, "notes", "draft")
    async with (
        run_server_proxy(environment, servers[0]) as files,
        run_server_proxy(environment, servers[1]) as git,
    ):
        await git.write("git_create_branch", **repository, branch_name="work")
        await git.write("git_checkout", **repository, branch_name="work")
        for number in range(CHANGES - 8):
            await write(files, ("a", "b", "c", f"new{number}")[number % 4], number)
        await git.write("git_add", **repository, files=["a", "b", "c"])
        await git.write("git_commit", **repository, message="work")
        newer = await write(files, "notes", "final")
        await git.write("git_checkout", **repository, branch_name="main")
        await write(files, "a", "on main")
    (root / "notes").write_text("final\n")

    async with run_server_proxy(environment, servers[1]) as git:
        planned = await git.undo(since="start", dry_run=True)
        undone = await run_rescind_process(environment, "undo", "--since", "start", "--yes", "--json")

    entries = {entry["id"]: entry for entry in json.loads(undone.out)["changes"]}
    kept = {name: entry["status"] for name, entry in entries.items() if entry["status"] != "undone"}
    assert (undone.code, len(entries), kept) == (3, CHANGES, {newer: "conflict", older: "skipped"}), undone
    assert {name: status for name, status in planned.items() if status not in ("ready", "depends")} == kept
    assert entries[newer]["paths"] == [str(root / "notes")]
    assert f"[{CHANGES - 2}/{CHANGES - 2}]" in undone.err
    assert read_repository(root) == before | {"notes": "final\n"}

    listed = await run_rescind(environment, "list", "--limit", "1")
    assert {"filesystem.write_file", str(root / "a")} <= set(listed.out.split())
    await run_rescind(environment, "undo", "--since", "start", "--export", str(tmp_path / "earlier"))
    exported = {path.parent.name: path.read_text() for path in tmp_path.glob("earlier/*/text")}
    assert exported == {newer: "draft", older: "original\n"}


async def test_interrupted_undo_continues_after_a_restart(
    environment: dict[str, str], tmp_path: Path
) -> None:
    """Ctrl-C stops after the current change. The next session undoes the rest, past an irreversible call."""
    async with run_notes_proxy(environment, tmp_path) as proxy:
        await proxy.ask("checkpoint", name="start")
        older = await proxy.write("put", name="a", text="new")
        irreversible = await proxy.write("append", name="log", text="x")
        (tmp_path / "b").write_text("old")
        await proxy.write("put", name="b", text="new")

        stopped = await interrupt_undo(environment, tmp_path, "--since", "start", "--yes")
        assert stopped.code == 130, stopped
    assert [(tmp_path / name).read_text() for name in "ab"] == ["new", "old"]

    progress = list[float]()

    async def record(done: float, *_: object) -> None:
        progress.append(done)

    async with run_notes_proxy(environment, tmp_path) as proxy:
        result = await proxy.client.call_tool("rescind_undo", {"since": "1h"}, progress_callback=record)
        await wait_until(lambda: 0 in progress)

    statuses = {entry["id"]: entry["status"] for entry in result.structured_content["changes"]}
    assert (result.is_error, statuses) == (True, {irreversible: "rejected", older: "undone"})
    assert not (tmp_path / "a").exists()


async def test_confirmation_admits_writes_and_other_backends_are_reported(
    environment: dict[str, str], tmp_path: Path, client: Client, ledger: Ledger
) -> None:
    """A write during the prompt outdates the plan. A session whose changes are in another ledger is not passed over."""

    async def ignore(*_: object) -> None:
        pass

    async with run_notes_proxy(environment, tmp_path) as proxy:

        async def write() -> None:
            await proxy.write("put", name="b", text="new")

        start = (await proxy.ask("checkpoint"))["checkpoint"]
        await proxy.write("put", name="a", text="new")
        history, directory = await proxy.ask("history"), tmp_path / "private"
        folder, session = UpstreamFolder(directory, history["server"]), history["session"]
        backend = folder.list_backends()[session]
        run = UndoRun(client, ledger, environment["RESCIND_LEDGER_DSN"], backend.namespace_id, directory)
        request = ClientIndex(directory).select_for_terminal(start, [], tmp_path)
        async with run.prepare(request, asyncio.get_running_loop().time() + 60, ignore):
            await run.confirm(ignore, 60)
            with pytest.raises(UndoRejected):
                await run.confirm(write, 60)

        folder.save_session("remote", folder.list_sessions()[session])
        folder.save_backend("remote", BackendRecord(namespace_id=backend.namespace_id, ledger="another"))
        folder.make_id("remote", is_checkpoint=True)
        assert "kept_on_other_backends" not in await proxy.ask("undo", since=start, dry_run=True)
        folder.make_id("remote")
        result = await proxy.call("rescind_undo", since=start)

    assert (result.is_error, result.structured_content["kept_on_other_backends"]) == (
        True,
        [history["server"]],
    )
    assert not any((tmp_path / name).exists() for name in "ab")
