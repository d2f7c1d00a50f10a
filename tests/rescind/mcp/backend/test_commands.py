"""The operator commands find the per-user backend, and the backend enforces its retention."""

import asyncio
import json
import os
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from rescind.mcp._backend import open_backend
from rescind.mcp._records import StartCommand, UpstreamFolder, list_upstream_ids
from tests.rescind.mcp.backend.notes import run_worker, write_note
from tests.rescind.mcp.backend.support import is_backend_running, stop_backend, wait_until
from tests.rescind.mcp.proxies import run_rescind, run_rescind_process


async def test_command_before_first_use_exits_4_and_creates_nothing(directory: Path) -> None:
    """It reports that no ledger is configured, and creates nothing."""
    assert (await run_rescind(dict(os.environ), "list")).code == 4
    assert not directory.exists()  # noqa: ASYNC240


@pytest.mark.release
async def test_commands_and_retention(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Commands start the backend and use its keys. Only an unresolved change outlives the retention."""
    run_process = partial(run_rescind_process, os.environ)
    async with open_backend() as backend, run_worker(backend) as client:
        await write_note(client, tmp_path / "kept")
        undone = await write_note(client, tmp_path / "undone")
        stuck = await write_note(client, tmp_path / "stuck", "permanent")
        results = await asyncio.gather(
            run_process("undo", undone, "--yes"), run_process("undo", stuck, "--yes")
        )
        assert [result.code for result in results] == [0, 3], results
    assert [(tmp_path / name).exists() for name in ("kept", "undone", "stuck")] == [True, False, True]
    stop_backend(directory)

    other = await run_rescind(os.environ | {"RESCIND_LEDGER_DSN": f"host={tmp_path}"}, "list")
    assert (other.code, is_backend_running(directory)) == (4, False)
    listed, shown = await asyncio.gather(run_process("list", "--json"), run_process("show", stuck))
    assert len(json.loads(listed.out)) == 3
    assert "this note cannot be deleted" in " ".join(shown.out.split())

    with closing(UpstreamFolder(directory, "unused")) as folder:
        folder.create(StartCommand.describe_this_process({}, "lock"))
    monkeypatch.setenv("RESCIND_MCP_RETENTION", "1s")
    async with open_backend() as backend, backend.open_ledger() as ledger:

        async def has_sagas(count: int) -> bool:
            return len(await ledger.sagas("", 10)) == count

        await wait_until(lambda: has_sagas(1))
        await wait_until(lambda: not list_upstream_ids(directory))
        (remaining,) = await ledger.desk()
        assert stuck in remaining.id
        async with run_worker(backend):
            waived = await run_process(
                "waive", stuck, remaining.effects[0].key.rpartition("/")[2], "--note", "ok"
            )
            assert waived.code == 0, waived
            await wait_until(lambda: has_sagas(0))
    assert (tmp_path / "kept").exists()
    assert (directory / "backend" / "retention").read_text() == "1s"
