"""The page's shop and provider give the responses that it shows. `tests/system/webhooks` varies the timing."""

import asyncio
import re
import socket
import sys
from pathlib import Path

import httpx

from tests.docs.pages import ROOT, text, write_files
from tests.support.faults.process import Process

PAGE = "docs/webhooks.md"


async def test_orders_get_the_shown_responses(project: Path, stack_environment: dict[str, str]) -> None:
    write_files(PAGE, project)
    await assert_responses(text(PAGE), project, stack_environment)


async def assert_responses(transcript: str, project: Path, servers: dict[str, str]) -> None:
    """Run the shop and the provider, and compare their responses with those of the transcript's `curl` commands."""
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        ports = {"provider": first.getsockname()[1], "shop": second.getsockname()[1]}
    urls = {
        "PAYMENTS_URL": f"http://127.0.0.1:{ports['provider']}",
        "SHOP_URL": f"http://127.0.0.1:{ports['shop']}",
    }
    environment = servers | urls | {"PYTHONPATH": str(ROOT), "NO_PROXY": "*"}
    provider, shop = (
        Process(
            [sys.executable, "-m", "uvicorn", f"{name}:app", f"--port={port}"],
            environment,
            project / f"{name}.log",
            cwd=project,
        )
        for name, port in ports.items()
    )
    shown = dict(re.findall(r"\$ curl -X POST \$SHOP_URL(\S+)\n(.*)", transcript))
    async with (
        provider,
        shop,
        httpx.AsyncClient(base_url=urls["SHOP_URL"], timeout=100, trust_env=False) as client,
    ):
        for process in (provider, shop):
            await process.line("Uvicorn running", within=150)
        responses = await asyncio.gather(*map(client.post, shown))
    assert len(shown) == 4
    assert [response.text for response in responses] == list(shown.values()), shop.log
