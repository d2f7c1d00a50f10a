"""Runs a local Restate server and its handler process."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict
from typing import ClassVar, Self

import httpx
from hypercorn.asyncio import serve  # pyright: ignore[reportUnknownVariableType]  (its WSGI half)
from hypercorn.config import Config
from restate import Workflow, app

from benchmarks.undo.contestant import MAX_CONCURRENT_CALLS, Contestant
from benchmarks.undo.steps import Step

SERVER_BINARY = shutil.which("restate-server")
if SERVER_BINARY is None:
    raise ModuleNotFoundError("No program named 'restate-server'")

SERVICE_NAME = "Tasks"


class RestateContestant(Contestant):
    """Base class for contestants on Restate.

    Attributes:
        service: A service named `Tasks`, whose main handler `run` takes the list of steps.
    """

    service: ClassVar[Workflow]

    async def __aenter__(self) -> Self:
        """Start the server."""
        internal, ingress, admin, _ = (f"127.0.0.1:{port}" for port in self._ports)
        settings = {
            "RESTATE_BASE_DIR": str(self.servers.path / "data"),
            "RESTATE_BIND_ADDRESS": internal,
            "RESTATE_INGRESS__BIND_ADDRESS": ingress,
            "RESTATE_ADMIN__BIND_ADDRESS": admin,
            "RESTATE_DISABLE_TELEMETRY": "true",
            "RESTATE_LISTEN_MODE": "tcp",
            "RESTATE_NODE_NAME": "undo",
        }
        with (self.servers.path / "server.log").open("ab") as log:
            self._server = await asyncio.create_subprocess_exec(
                str(SERVER_BINARY), env=os.environ | settings, stdout=log, stderr=log
            )
        self._http = httpx.AsyncClient(timeout=70.0, trust_env=False)
        self._invocations = dict[str, str]()
        await _retry_until_success(lambda: self._http.get(f"http://{admin}/health"))
        return self

    async def __aexit__(self, *error: object) -> None:
        """Stop the server."""
        await self._http.aclose()
        self._server.terminate()
        await self._server.wait()

    async def work(self) -> None:
        """Serve the handler and register it with the server."""
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_CONCURRENT_CALLS))
        config, (_, _, admin, handler_port) = Config(), self._ports
        config.bind = [f"127.0.0.1:{handler_port}"]
        serving = asyncio.create_task(serve(app([self.service]), config))
        deployment = {"uri": f"http://127.0.0.1:{handler_port}", "force": True}
        async with httpx.AsyncClient(trust_env=False, timeout=30.0) as http:
            await _retry_until_success(
                lambda: http.post(f"http://127.0.0.1:{admin}/deployments", json=deployment)
            )
        await serving

    @property
    def _ports(self) -> list[int]:
        """The internal, ingress, admin and handler ports, shared between both processes through a file."""
        file = self.servers.path / "ports"
        if not file.exists():
            file.write_text(" ".join(str(_find_free_port()) for _ in range(4)))
        return [int(port) for port in file.read_text().split()]

    async def begin(self, name: str, steps: list[Step]) -> None:
        """Send the task to the server."""
        url = f"http://127.0.0.1:{self._ports[1]}/{SERVICE_NAME}/{name}/run/send"
        response = await _retry_until_success(
            lambda: self._http.post(url, json=[asdict(step) for step in steps])
        )
        self._invocations[name] = response.json()["invocationId"]

    async def cancel(self, name: str) -> None:
        """Cancel the invocation, which raises a terminal error in the handler."""
        await self._stop(name, "cancel")

    async def terminate(self, name: str) -> None:
        """Kill the invocation without notifying the handler."""
        await self._stop(name, "kill")

    async def _stop(self, name: str, action: str) -> None:
        url = f"http://127.0.0.1:{self._ports[2]}/invocations/{self._invocations[name]}/{action}"
        (await self._http.patch(url)).raise_for_status()

    async def wait_for_response(self, name: str) -> httpx.Response:
        """Wait for the handler's response."""
        url = f"http://127.0.0.1:{self._ports[1]}/restate/workflow/{SERVICE_NAME}/{name}/attach"
        return await self._http.get(url)


def _find_free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


async def _retry_until_success(send: Callable[[], Awaitable[httpx.Response]]) -> httpx.Response:
    """Retry a request until the server and its handler are ready."""
    while True:
        with suppress(httpx.TransportError):
            if (response := await send()).is_success:
                return response
        await asyncio.sleep(0.1)
