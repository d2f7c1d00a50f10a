"""A write and its undo, through a real proxy, worker and MCP server."""

from pathlib import Path

import pytest
from mcp import MCPError

from tests.rescind.mcp.proxies import (
    run_notes_proxy,
)


async def test_write_is_undone_although_the_tool_list_failed_at_first(
    proxy_environment: dict[str, str], tmp_path: Path
) -> None:
    """The handshake succeeds and the error passes through. No write is sent until its declaration can be applied."""
    (tmp_path / "logged-out").touch()
    async with run_notes_proxy(proxy_environment, tmp_path) as proxy:
        with pytest.raises(MCPError) as raised:
            await proxy.client.list_tools()
        assert raised.value.code == -32052
        assert (await proxy.call("put", name="a", text="early")).is_error
        assert not (tmp_path / "a").exists()

        (tmp_path / "logged-out").unlink()
        change = await proxy.write("put", name="a", text="new")
        assert (tmp_path / "a").read_text() == "new"
        assert await proxy.undo(changes=[change]) == {change: "undone"}
        assert not (tmp_path / "a").exists()
