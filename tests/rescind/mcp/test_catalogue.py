"""`starter.py mcp` serves the example application's tools."""

import uuid
from collections.abc import AsyncIterator

import pytest
from mcp import MCPError

from tests.rescind.mcp.backend.support import wait_until
from tests.rescind.mcp.proxies import (
    Proxy,
    get_change,
    get_text,
    run_proxy,
    run_rescind,
)
from tests.support.application import Application

pytestmark = pytest.mark.release

SERVED = ["chat.notify", "s3.create_bucket", "s3.find_bucket"]


@pytest.fixture(scope="module")
async def proxy(proxy_environment: dict[str, str]) -> AsyncIterator[Proxy]:
    selection = [f"--tool={name}" for name in SERVED]
    async with run_proxy(proxy_environment, *selection, program=["starter.py"]) as running:
        yield running


async def test_only_selected_tools(proxy: Proxy) -> None:
    """Other tools can be neither listed nor called, and none approves a step."""
    names = {tool.name for tool in (await proxy.client.list_tools()).tools}

    assert names == {*SERVED, "rescind_history", "rescind_checkpoint", "rescind_undo"}
    with pytest.raises(MCPError):
        await proxy.call("s3.put_object", bucket="any", key="a", body="")


async def test_write_read_and_undo(proxy: Proxy, proxy_environment: dict[str, str]) -> None:
    """A write matches its output schema and can be undone."""
    bucket, application = f"mcp-{uuid.uuid4()}", Application(proxy_environment)
    before = application.world()

    async def is_found() -> bool:
        return not (await proxy.call("s3.find_bucket", bucket=bucket)).is_error

    assert not await is_found()

    change = await proxy.write("s3.create_bucket", bucket=bucket)
    await wait_until(is_found)  # the fake S3 is eventually consistent
    assert await proxy.undo(changes=[change], dry_run=True) == {change: "ready"}
    assert application.world() != before

    assert await proxy.undo(changes=[change]) == {change: "undone"}
    assert application.world() == before


async def test_irreversible_tool_waits_for_an_operator(
    proxy: Proxy, proxy_environment: dict[str, str]
) -> None:
    """Nothing in a call can approve it, other writes continue, and `rescind approve` lets it run."""
    text, application = f"hello {uuid.uuid4()}", Application(proxy_environment)
    assert (await proxy.call("chat.notify", webhook="ops", text=text, is_pre_approved=True)).is_error

    start = (await proxy.ask("checkpoint"))["checkpoint"]
    result = await proxy.call("chat.notify", webhook="ops", text=text)
    change = get_change(result)
    assert result.is_error
    assert (await proxy.ask("undo", since=start))["waiting_for_approval"] == [change]
    assert (await proxy.fetch_states())[change] == "waiting for approval"
    await proxy.undo(changes=[await proxy.write("s3.create_bucket", bucket=f"mcp-{uuid.uuid4()}")])
    assert text not in repr(application.world())

    command = get_text(result).split("`")[1].split()
    approved = await run_rescind(proxy_environment, *command[command.index("approve") :])
    assert approved.code == 0, approved
    await proxy.wait_for_state(change, "applied")
    assert repr(application.world()).count(text) == 1


async def test_approval_after_the_client_has_closed(proxy_environment: dict[str, str]) -> None:
    """`rescind approve` accepts the change ID, and runs the step before it exits."""
    text = f"hello {uuid.uuid4()}"
    async with run_proxy(proxy_environment, "--name=closed", program=["starter.py"]) as proxy:
        change = get_change(await proxy.call("chat.notify", webhook="ops", text=text))

    approved = await run_rescind(proxy_environment, "approve", change)

    assert approved.code == 0, approved
    assert repr(Application(proxy_environment).world()).count(text) == 1
