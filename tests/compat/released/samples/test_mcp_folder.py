"""The current code starts the MCP backend on a release's data folder, and undoes the changes in it."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compat.released.compare import list_releases
from tests.compat.released.samples.mcp_folder import restore_mcp_folder
from tests.rescind.mcp.backend.support import stop_backend

pytestmark = pytest.mark.release


@pytest.mark.parametrize("release", list_releases("mcp_folder.zip"))
async def test_recorded_changes_are_undone_by_command_and_in_chat(release: str, tmp_path: Path) -> None:
    """The command uses the recorded start command. The proxy must derive the same upstream ID to see the history."""
    user = await asyncio.to_thread(restore_mcp_folder, release, tmp_path)
    changes = json.loads((tmp_path / "changes.json").read_text())
    assert user.read_notes() == {"edited.txt": "rewritten", "created.txt": "new"}
    try:
        command = [sys.executable, "-m", "rescind", "undo", changes["edited"], "--yes"]
        await asyncio.to_thread(subprocess.run, command, env=user.variables, cwd=tmp_path, check=True)
        assert user.read_notes() == {"edited.txt": "original", "created.txt": "new"}

        async with user.run_proxy() as proxy:
            await proxy.wait_until_recording()
            states = await proxy.fetch_states()
            assert [states[changes[name]] for name in ("undone", "edited", "created")] == [
                "undone",
                "undone",
                "applied",
            ]
            assert await proxy.undo(since="before the new note") == {changes["created"]: "undone"}
        assert user.read_notes() == {"edited.txt": "original"}
    finally:
        stop_backend(user.private)
